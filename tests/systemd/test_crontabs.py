"""A minutely crontab line runs exactly once in each minute, or never after its deletion, beside a running cron.

Real minutes pass, so each test changes many lines in the same minute. `-s` shows the commands and their output.
"""

import shutil
import subprocess

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.systemd import layers
from tests.systemd.busybox import BusyBox
from tests.systemd.clusters import INSTALL, cluster_of_three
from tests.systemd.fleet_guide import ansible_and_haproxy
from tests.systemd.minutes import CRON, MESHCRON, NOBODY, Minutes, as_user, editing, jobs, lines, needing_attention
from tests.systemd.test_smoke_purge import build_package
from tests.systemd.test_smoke_removal import PACKAGE_FILES

pytestmark = [pytest.mark.systemd, pytest.mark.named]

TAKE_OVER = "meshcron import crontab --all-users --take-over --yes"
GIVE_BACK = "meshcron import crontab --all-users --give-back --yes"
CRONTABS = "grep -rv '^# (\\|^# DO NOT EDIT' /etc/crontab /etc/cron.d /var/spool/cron/crontabs | sort -st: -k1,1"
TOKEN_FILE = ".config/meshcron/token"

PLAYBOOK = """
- hosts: localhost
  gather_facts: false
  tasks:
    - cron: {name: report, user: emil, job: beat emil_ansible, state: "{{ state }}"}
    - cron: {name: report, user: root, cron_file: site, job: beat root_ansible, state: "{{ state }}"}
"""
ANSIBLE = "ansible-playbook -c local -i localhost, playbook.yaml -e state={}"


class Crontab:
    """Four lines: one is kept, one is edited inside its comment, one loses its prefix, and one is deleted."""

    def __init__(self, minutes, machine, user, file=""):
        self.minutes, self.machine, self.user, self.file = minutes, machine, user, file
        prefix = f"{user}_{machine.name}{'_system' * bool(file)}"
        self.kept, self.old, self.new, self.returned, self.deleted = (
            f"{prefix}_{word}" for word in ("kept", "old", "new", "returned", "deleted")
        )
        first = self.kept, self.old, self.returned, self.deleted
        self.taken = dict.fromkeys(first, MESHCRON)
        self.after_edit = self.kept, self.new, self.returned
        self.paused = [self.old, self.returned, self.deleted]
        install = f"cat >{file}" if file else f"crontab -u {user} -"
        minutes.run(machine, install, lines(*first, user=user * bool(file)), **dict.fromkeys(first, CRON))

    def edit(self):
        script = f"s/{self.old}$/{self.new}/; /beat {self.returned}$/s/^[^*]*//; /beat {self.deleted}$/d"
        command = f"sed -i '{script}' {self.file}" if self.file else editing(script, f"crontab -u {self.user} -e")
        runners = {self.old: NOBODY, self.new: CRON, self.returned: CRON, self.deleted: NOBODY}
        self.minutes.run(self.machine, command, **runners)


def all_with(runner, *crontabs):
    """The lines that these crontabs have after their edit, with one runner."""
    return {label: runner for crontab in crontabs for label in crontab.after_edit}


def add_users(machine, *users):
    machine.run(" && ".join(f"useradd -m -s /bin/bash {user}" for user in users))


def add_receiver(machine, meshcron="meshcron"):
    machine.run(f"{meshcron} notify add ops {machine.machines.webhook.url}")


def give_token(machine, user):
    token = machine.run(f"meshcron token add {user} --user {user}")
    machine.run(as_user(user, f"install -D -m 600 <(cat) {TOKEN_FILE}"), stdin=token)


def test_two_commands_take_over_a_machine_and_each_line_then_runs_once_whoever_edits_it(machines):
    machine = machines.add(ansible_and_haproxy())
    machine.run("echo 'compile = false' >>/etc/pip.conf && cat >playbook.yaml", PLAYBOOK)
    add_users(machine, "anna", "ben", "carl", "dora", "emil")
    with Minutes(machine) as minutes:
        ben, site = Crontab(minutes, machine, "ben"), Crontab(minutes, machine, "root", "/etc/cron.d/site")
        taken = ben.taken | site.taken
        for labels in (
            ("anna_kept", "anna_old", "anna_deleted"),
            ("carl_same", "carl_dropped"),
            ("dora_resumed", "dora_removed"),
            ("emil_own",),
        ):
            minutes.run(machine, f"crontab -u {labels[0][:4]} -", lines(*labels), **dict.fromkeys(labels, CRON))
            taken |= dict.fromkeys(labels, MESHCRON)
        minutes.run(machine, ANSIBLE.format("present"), emil_ansible=CRON, root_ansible=CRON)

        installed = minutes.run(machine, "/src/scripts/install")
        minutes.expect("install names the import", TAKE_OVER.removesuffix(" --yes") in installed, True)
        add_receiver(machine)
        give_token(machine, "anna")
        minutes.run(machine, TAKE_OVER, **taken)
        minutes.expect("jobs", set(jobs(machine)) & {*taken, "emil_ansible", "root_ansible"}, set(taken))
        minutes.next()

        ben.edit()
        site.edit()
        edit = editing("s/anna_old$/anna_new/; /anna_deleted$/d; 1i * * * * * beat anna_added", "meshcron crontab -e")
        runners = {"anna_old": NOBODY, "anna_new": MESHCRON, "anna_deleted": NOBODY, "anna_added": MESHCRON}
        minutes.run(machine, as_user("anna", edit), **runners)
        replace = as_user("carl", "cat >file && crontab file")
        minutes.run(
            machine, replace, lines("carl_same", "carl_new"), carl_same=CRON, carl_new=CRON, carl_dropped=NOBODY
        )
        minutes.run(machine, as_user("dora", "crontab -r"), dora_resumed=NOBODY, dora_removed=NOBODY)
        minutes.expect("Ansible changes nothing", "changed=0" in minutes.run(machine, ANSIBLE.format("present")), True)
        minutes.next()

        paused = [*ben.paused, *site.paused, "carl_same", "carl_dropped", "dora_resumed", "dora_removed"]
        minutes.expect_pauses(machine, paused)
        minutes.expect("jobs that need attention", needing_attention(machine), set(paused))
        names = {label: job["name"] for label, job in jobs(machine).items()}
        refused = minutes.run(machine, f"meshcron resume {names['carl_dropped']}", fails=True)
        minutes.expect("resume names the reason", "new active line" in refused, True)
        minutes.run(machine, f"meshcron resume {names['dora_resumed']}", dora_resumed=MESHCRON)
        minutes.run(machine, ANSIBLE.format("absent"), emil_ansible=NOBODY, root_ansible=NOBODY)
        minutes.run(machine, "systemctl restart meshcron")
        minutes.next()

        minutes.expect_pauses(machine, paused)
        minutes.run(machine, TAKE_OVER, **all_with(MESHCRON, ben, site), carl_same=MESHCRON, carl_new=MESHCRON)
        minutes.expect("the edited line's job", jobs(machine)[ben.new]["name"], names[ben.old])
        replace = as_user("anna", "cat >file && meshcron crontab file")
        runners = {"anna_new": NOBODY, "anna_added": NOBODY, "anna_last": MESHCRON}
        minutes.run(machine, replace, lines("anna_last", "anna_kept"), **runners)
        minutes.next()

        returning = dict.fromkeys(("anna_kept", "anna_last", "carl_same", "carl_new", "emil_own"), CRON)
        minutes.run(machine, GIVE_BACK, **all_with(CRON, ben, site), **returning)
        minutes.expect("traces", machine.attempt(f"{CRONTABS} | grep meshcron").stdout, "")
        minutes.finish()
        minutes.expect_pauses(machine, [{ben.old: ben.new, site.old: site.new}.get(one, one) for one in paused])


REWRITES = {
    "copy": ("cat", MESHCRON, MESHCRON),
    "order": ("sort -u", MESHCRON, MESHCRON),
    "setting": ("sed '1i GREETING=hello'", CRON, CRON),
    "filter": ("grep -v _one", NOBODY, MESHCRON),
    "deploy": ("sed '$a * * * * * beat deploy_one'", CRON, MESHCRON),
    "nameless": ("grep -v 'meshcron job'", CRON, CRON),
    "tidy": ("sed '/^#/d'", NOBODY, NOBODY),
    "typo": ("sed '/_one/s/: [*]/: 61/'", NOBODY, MESHCRON),
    "stopped": ("sed '1i GREETING=hello'", NOBODY, CRON),
}
"""For each user: a filter between `crontab -l` and `crontab -`, and who then runs the two lines. The first job of
`stopped` is disabled."""


def test_lines_run_once_after_scripts_have_rewritten_their_crontabs(machines):
    machine = machines.add_with_package()
    machine.run(INSTALL)
    add_users(machine, *REWRITES)
    with Minutes(machine) as minutes:
        labels = {user: (f"{user}_one", f"{user}_two") for user in REWRITES}
        for user, both in labels.items():
            minutes.run(machine, f"crontab -u {user} -", lines(*both), **dict.fromkeys(both, CRON))
        minutes.run(machine, TAKE_OVER, **{label: MESHCRON for both in labels.values() for label in both})
        minutes.run(machine, f"meshcron disable {jobs(machine)['stopped_one']['name']}", stopped_one=NOBODY)
        after = {}
        for user, (command, *runners) in REWRITES.items():
            changed = dict(zip(labels[user], runners, strict=True))
            minutes.run(machine, as_user(user, f"crontab -l | {command} | crontab -"), **changed)
            after |= changed
        minutes.next()

        running = [label for label, runner in after.items() if runner]
        minutes.run(machine, TAKE_OVER, fails=True, **dict.fromkeys(running, MESHCRON))  # it reports the typo
        minutes.next()

        minutes.run(machine, GIVE_BACK, **dict.fromkeys(running, CRON), stopped_one=CRON)
        minutes.finish()


def test_lines_run_once_through_a_give_back_without_an_agent_and_the_removal_of_the_package(machines):
    machine = machines.add_with_package()
    machine.run(PACKAGE_FILES)
    build_package(machine, "meshcron")
    machine.run("dpkg --install meshcron.deb")
    add_users(machine, "ben")
    add_receiver(machine)
    with Minutes(machine) as minutes:
        ben, site = Crontab(minutes, machine, "ben"), Crontab(minutes, machine, "root", "/etc/cron.d/site")
        before, taken = machine.run(CRONTABS), ben.taken | site.taken
        minutes.run(machine, TAKE_OVER, **taken)
        minutes.run(machine, f"systemctl stop meshcron && {GIVE_BACK}", **dict.fromkeys(taken, CRON))
        minutes.expect("the crontabs", machine.run(CRONTABS), before)
        minutes.run(machine, "systemctl start meshcron")
        minutes.next()

        minutes.expect_pauses(machine, taken)
        minutes.run(machine, TAKE_OVER, **taken)
        minutes.next()

        ben.edit()  # the removal comes before the agent has seen this
        site.edit()
        minutes.run(machine, "dpkg --remove meshcron", **all_with(CRON, ben, site))
        minutes.next()

        minutes.run(machine, "dpkg --install meshcron.deb")
        minutes.finish()
        minutes.expect("enabled jobs", [label for label, job in jobs(machine).items() if not job["disabled"]], [])


def test_lines_run_once_on_a_leader_that_is_cut_off_and_on_the_other_voters(machines):
    three = cluster_of_three(machines)
    with Minutes(*three) as minutes:
        crontabs = [Crontab(minutes, machine, "root") for machine in three]
        for crontab in crontabs:
            minutes.run(crontab.machine, TAKE_OVER, **crontab.taken)
        minutes.next()

        name = three[0].json("meshcron status --json")["mesh"]["leader"]
        leader = next(machine for machine in three if machine.name == name)
        leader.set_link("down")
        for crontab in crontabs:
            crontab.edit()
        minutes.next()

        leader.set_link("up")
        minutes.next()

        minutes.expect_pauses(leader, [label for crontab in crontabs for label in crontab.paused])
        for crontab in crontabs:
            minutes.run(crontab.machine, TAKE_OVER, **all_with(MESHCRON, crontab))
        minutes.finish()


def test_lines_run_once_on_a_worker_and_the_standalone_ones_also_without_a_leader(machines):
    voter, worker = machines.add_with_package(), machines.add_with_package()
    add_users(worker, "ben", "carl")
    voter.run(INSTALL)
    worker.run(f"{INSTALL} --no-start && meshcron config set voter never && meshcron config set run_as ben,carl")
    worker.run(f"meshcron install --invite {voter.run('meshcron invite').split()[-1]}")
    add_receiver(voter)
    worker.run("cat >token", voter.run("meshcron token add import --role editor"))
    importing = "meshcron import crontab --token-file token --yes"
    with Minutes(worker) as minutes:
        ben, carl = Crontab(minutes, worker, "ben"), Crontab(minutes, worker, "carl")
        site = Crontab(minutes, worker, "root", "/etc/cron.d/site")
        minutes.run(worker, f"{importing} --take-over --user carl --no-standalone", **carl.taken)
        minutes.run(worker, f"{importing} --take-over --all-users", **ben.taken, **site.taken)
        minutes.next()

        carl.edit()
        site.edit()
        minutes.next()

        minutes.expect_pauses(voter, [*carl.paused, *site.paused])
        refused = minutes.run(voter, f"meshcron resume {jobs(voter)[carl.deleted]['name']}", fails=True)
        minutes.expect("resume names the reason", "new active line" in refused, True)
        minutes.run(voter, "systemctl stop meshcron", **{carl.kept: NOBODY})
        ben.edit()
        minutes.next()

        minutes.run(voter, "systemctl start meshcron")
        minutes.run(worker, f"{importing} --take-over --all-users", **all_with(MESHCRON, ben, carl, site))
        minutes.next()

        minutes.run(voter, "systemctl stop meshcron")
        minutes.run(worker, f"{importing} --give-back --user ben", **all_with(CRON, ben))
        minutes.run(worker, GIVE_BACK, **all_with(CRON, carl, site))  # without a token
        minutes.finish()


def check_edits(minutes, machine, crontabs, meshcron, selection):
    """Take over, edit, take over again, and give back."""
    add_receiver(machine, meshcron)
    importing = f"{meshcron} import crontab {selection} --yes"
    minutes.run(machine, f"{importing} --take-over", **{label: MESHCRON for one in crontabs for label in one.taken})
    minutes.next()

    for crontab in crontabs:
        crontab.edit()
    minutes.next()

    paused = [label for crontab in crontabs for label in crontab.paused]
    minutes.expect_pauses(machine, paused, meshcron)
    minutes.expect("jobs that need attention", needing_attention(machine, meshcron), set(paused))
    minutes.run(machine, f"{importing} --take-over", **all_with(MESHCRON, *crontabs))
    minutes.next()

    minutes.run(machine, f"{importing} --give-back", **all_with(CRON, *crontabs))
    minutes.finish()


def test_lines_run_once_with_an_agent_that_runs_as_their_user(machines):
    machine = machines.add_with_package()
    add_users(machine, "anna")
    machine.run("systemd-run --unit meshcron --uid anna /opt/meshcron/bin/meshcron up")
    meshcron = "setpriv --reuid anna --regid anna --init-groups --reset-env /opt/meshcron/bin/meshcron"
    wait_for(lambda: machine.attempt(f"{meshcron} ls").returncode == 0, "the agent", 90)
    with Minutes(machine) as minutes:
        check_edits(minutes, machine, [Crontab(minutes, machine, "anna")], meshcron, "")


def test_lines_run_once_beside_the_crond_of_busybox(machines, tmp_path):
    with BusyBox(machines, "amd64") as nas:
        bundle = subprocess.check_output([layers.CHECKOUT / "scripts/bundle", "amd64", tmp_path], text=True).strip()
        shutil.copy(bundle, nas.disk / "bundle.tar.gz")
        nas.run("mkdir -p /usr/sbin /var/spool/cron/crontabs && ln -s /bin/busybox /usr/sbin/crond && crond")
        nas.run("tar xzf /bundle.tar.gz && meshcron-*/meshcron install")
        with Minutes(nas) as minutes:
            check_edits(minutes, nas, [Crontab(minutes, nas, "root")], "meshcron", "--all-users")


def test_a_crontab_that_the_last_release_took_over_is_converted_and_its_user_keeps_her_jobs(machines):
    machine = machines.add(layers.last_release())
    machine.run("echo 'compile = false' >>/etc/pip.conf && /released/scripts/install", timeout=600)
    add_users(machine, "anna")
    machine.run("meshcron config set run_as anna && systemctl restart meshcron")
    give_token(machine, "anna")
    add_receiver(machine)
    with Minutes(machine) as minutes:
        anna, site = Crontab(minutes, machine, "anna"), Crontab(minutes, machine, "root", "/etc/cron.d/site")
        minutes.run(machine, "meshcron import crontab --user anna --take-over --yes", **anna.taken)
        minutes.run(machine, "meshcron import crontab /etc/cron.d/site --take-over --yes", **site.taken)
        names = {label: job["name"] for label, job in jobs(machine).items()}
        minutes.run(machine, "/src/scripts/install")
        minutes.next()

        def her_jobs():
            return {job["name"] for job in machine.json(as_user("anna", "meshcron ls --json"))}

        minutes.expect("her jobs after the upgrade", her_jobs(), {names[label] for label in anna.taken})
        minutes.run(machine, TAKE_OVER)
        minutes.expect(
            "the jobs", {label: job["name"] for label, job in jobs(machine).items() if label in names}, names
        )
        minutes.expect("named lines", machine.run(CRONTABS).count("# meshcron job: "), len(names))
        minutes.expect("her jobs after the conversion", her_jobs(), {names[label] for label in anna.taken})
        minutes.next()

        anna.edit()
        site.edit()
        minutes.finish()
        minutes.expect_pauses(machine, [*anna.paused, *site.paused])
