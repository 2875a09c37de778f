"""`meshcron install` and its unit under a real systemd."""

import json

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.released.releases import R_8034C91
from tests.systemd import layers
from tests.systemd.artifacts import check_scripts

pytestmark = [pytest.mark.systemd, pytest.mark.named]

INSTALL = "/opt/meshcron/bin/meshcron install"
UNIT = "/etc/systemd/system/meshcron.service"


def service(machine, *properties):
    return [machine.run(f"systemctl show --value -p {name} meshcron").strip() for name in properties]


def test_status_works_immediately_after_install_and_restart(machines):
    machine = machines.add_with_package()
    printed = machine.run(f"umask 077; {INSTALL} && meshcron status")
    assert "m1 is ready, and is the only machine of its cluster" in printed
    assert machine.run("systemd-analyze verify meshcron.service 2>&1; systemctl is-enabled meshcron") == "enabled\n"
    machine.run("meshcron add arch @manually -- setarch -R true && meshcron run arch --wait")
    assert "arch" in machine.run("systemctl restart meshcron && meshcron status && meshcron ls")
    assert "arch" in machine.run("meshcron install && meshcron ls")
    assert machine.run("ls /etc/systemd/system | grep meshcron") == "meshcron.service\n"
    complete = ". /usr/share/bash-completion/bash_completion; __load_completion meshcron; complete -p meshcron"
    assert "_meshcron_completion" in machine.run(f"runuser -u nobody -- bash -c '{complete}'")


def test_install_replaces_the_systemd_unit_of_an_old_release_unless_it_was_edited(machines):
    machine = machines.add_with_package()
    old = R_8034C91.unit.replace("meshcron up\n", 'meshcron up --data-dir "/srv/my data" --tag role=web\n')
    machine.run("ln -s /opt/meshcron/bin/meshcron /usr/local/bin/")
    machine.run(f"cat >{UNIT} && systemctl enable --now meshcron", stdin=old)
    meshcron = "meshcron --data-dir '/srv/my data'"
    wait_for(lambda: machine.attempt(f"{meshcron} status").returncode == 0, "the old unit's agent", 60)
    machine.run(f"{meshcron} add kept @daily -- true && meshcron install")
    assert service(machine, "Type", "LockPersonality") == ["notify", "no"]
    assert machine.run(f"cat {UNIT}.1.bak") == old
    assert machine.json(f"{meshcron} status --json")["tags"]["role"] == "web"

    edited = old.replace("[Service]", "[Service]\nNice=5")
    machine.run(f"cat >{UNIT}", stdin=edited)
    assert f"{UNIT} was edited, so it was kept" in machine.run("meshcron install 2>&1")
    assert "kept" in machine.run(f"meshcron uninstall && meshcron install && {meshcron} ls")
    assert machine.run(f"cat {UNIT}") == edited
    machine.run("meshcron install --replace-unit")
    assert (service(machine, "Type", "Nice"), machine.run(f"cat {UNIT}.2.bak")) == (["notify", "0"], edited)

    machine.run("meshcron uninstall && meshcron uninstall --purge --yes")
    assert machine.run("find /etc /opt /srv /usr/local -iname '*meshcron*' -o -name 'my data'") == ""


def test_systemd_restarts_a_failed_agent_unless_config_or_port_is_at_fault(machines):
    machine = machines.add_with_package()
    machine.run(INSTALL)
    agent = service(machine, "MainPID")
    machine.run("echo 'slots = 0' >/etc/meshcron/meshcron.toml")
    refused = machine.attempt("meshcron install")
    assert (refused.returncode, "slots" in refused.stderr, service(machine, "MainPID")) == (2, True, agent)

    machine.run("systemctl start ssh")
    cases = [
        ("slots = 0", "slots", ["failed", "78"]),
        ("gate_port = 22", "22", ["failed", "78"]),
        ('http = "127.0.0.1:22"', "Address already in use", ["failed", "78"]),
        ('key_file = "/etc/hosts.allow"', "cluster key", ["failed", "78"]),
        ('data_dir = "/etc/passwd"', "the data directory cannot be used", ["auto-restart", "1"]),
    ]
    for setting, cause, outcome in cases:
        machine.run("cat >/etc/meshcron/meshcron.toml; systemctl reset-failed", stdin=setting)
        state = machine.run("! systemctl restart meshcron && systemctl show -p SubState -p ExecMainStatus meshcron")
        assert sorted(state.split()) == [f"ExecMainStatus={outcome[1]}", f"SubState={outcome[0]}"]
        assert cause in machine.run("journalctl --sync; journalctl -o cat -p err -n 1 _SYSTEMD_UNIT=meshcron.service")
    failed = machine.attempt("meshcron install")
    assert (failed.returncode, "did not start: the data directory cannot be used" in failed.stderr) == (1, True)

    machine.run("cat >/etc/meshcron/meshcron.toml && meshcron install", stdin='http = "0.0.0.0:8080"\ntrust_lan = true')
    warnings = machine.run("journalctl --sync; journalctl -o json -p warning..warning _SYSTEMD_UNIT=meshcron.service")
    assert any("not encrypted" in json.loads(line)["MESSAGE"] for line in warnings.splitlines())


def test_uninstall_of_the_last_machine_restores_crontabs_and_keeps_its_jobs(machines):
    machine = machines.add_with_package()
    crontabs = "crontab -l; cat /etc/cron.d/mine"
    take_over = " && ".join(f"meshcron import crontab --take-over --yes {file}" for file in ("", "/etc/cron.d/mine"))
    machine.run("echo '1 2 * * * echo a' | crontab -; echo '3 4 * * * root echo b' >/etc/cron.d/mine")
    before = machine.run(crontabs)
    machine.run(f"{INSTALL} && {take_over} && meshcron add own @daily -- true")
    assert machine.run(crontabs).count("# taken over") == 2
    assert machine.attempt("meshcron uninstall --purge").returncode == 130
    assert machine.json("meshcron uninstall --json")["left_cluster"] is False
    assert (machine.run(crontabs), service(machine, "LoadState", "MainPID")) == (before, ["not-found", "0"])
    machine.run("meshcron install")
    assert sorted(job["disabled"] for job in machine.json("meshcron ls --json")) == [False, True, True]

    machine.run(f"{take_over} && systemctl stop meshcron")
    stopped = machine.attempt("meshcron uninstall")
    assert (stopped.returncode, "--force" in stopped.stderr, service(machine, "LoadState")) == (4, True, ["loaded"])
    assert "cron runs the lines of" in machine.run("meshcron uninstall --force --purge --yes 2>&1")
    assert machine.run(crontabs) == before
    assert machine.run("find /etc /opt /var/lib /usr/local -iname '*meshcron*'") == ""


def test_uninstall_leaves_the_cluster_and_a_new_install_rejoins(machines):
    first, second, third = (machines.add_with_package() for _ in range(3))
    first.run(f"{INSTALL} && meshcron add kept @daily -- true")
    key = first.run("meshcron key show --secret")
    for machine in second, third:
        machine.run(f"{INSTALL} --no-start && umask 077 && cat >/etc/meshcron/cluster.key", stdin=key)
        assert service(machine, "MainPID", "UnitFileState") == ["0", "enabled"]
        machine.run("meshcron install && meshcron status")

    def members(machine):
        return sorted(one["Name"] for one in machine.json("meshcron members --json"))

    wait_for(lambda: all(one["voter"] for one in first.json("meshcron members --json")), "three voters", 90)
    assert third.json("meshcron uninstall --json")["left_cluster"] is True
    first.run("meshcron uninstall --purge --yes")  # the leader, and by now the only voter
    wait_for(lambda: members(second) == ["m2"], "the removals", 60)
    assert "kept" in third.run("meshcron install && meshcron ls")
    assert members(second) == ["m2", "m3"]


def test_installing_the_service_from_a_program_in_a_home_directory_prints_a_warning(machines):
    """The program is in a user's home directory, where pipx and uv put it. `meshcron install` warns that this user can
    change the program. `meshcron uninstall` does not delete the program."""
    machine = machines.add_with_package()
    program = "/home/ann/.local/share/uv/tools/meshcron/bin/meshcron"
    machine.run(
        f"""set -e; useradd -m ann; cd /home/ann; mkdir -p .local/bin .local/share/uv/tools
        cp -a /opt/meshcron .local/share/uv/tools; rm -rf /opt/meshcron
        sed -i '1s|/opt|/home/ann/.local/share/uv/tools|' {program}
        ln -s {program} .local/bin; chown -R ann .local"""
    )
    refused = machine.attempt("runuser -u ann -- /home/ann/.local/bin/meshcron install")
    assert (refused.returncode, refused.stderr.split("Try: ")[1]) == (5, "sudo /home/ann/.local/bin/meshcron install\n")
    assert "ann can change that program" in machine.run("/home/ann/.local/bin/meshcron install 2>&1")
    assert f"ExecStart={program} up\n" in machine.run(f"meshcron status && cat {UNIT}")
    machine.run(f"meshcron uninstall --purge --yes && test -x {program} && test ! -L /usr/local/bin/meshcron")


def test_install_script_upgrades_the_last_release_while_a_job_runs(machines):
    machine = machines.add(layers.last_release())
    machine.run("/released/scripts/install", timeout=600)
    wait_for(lambda: machine.attempt("meshcron status").returncode == 0, "the old agent", 60)
    machine.run("meshcron add waits @manually -- 'touch /run/a; until [ -e /run/b ]; do sleep 1; done'")
    machine.run("meshcron run waits; until [ -e /run/a ]; do sleep 0.1; done")
    sources = machine.run("find /src | sort")
    machine.run("umask 077; /src/scripts/install && meshcron status && touch /run/b", timeout=600)
    wait_for(lambda: [run["status"] for run in machine.json("meshcron history waits --json")] == ["success"], "its end")
    assert (service(machine, "Type"), machine.run("find /src | sort")) == (["notify"], sources)
    machine.run("runuser -u nobody -- meshcron uninstall --help")
    check_scripts(machine)


@pytest.mark.parametrize("place", ["directory", "mount point"])
def test_install_script_replaces_the_program_only_after_pip_succeeds(machines, place):
    """An upgrade that is killed while pip writes leaves the installed files unchanged. The next upgrade succeeds, and
    keeps a package that the user added."""
    machine = machines.add_with_package()
    if place == "mount point":
        machine.run("mv /opt/meshcron /srv && mkdir /opt/meshcron && mount --bind /srv/meshcron /opt/meshcron")
    machine.run(f"{INSTALL} && /opt/meshcron/bin/pip install prometheus-client")
    machine.run("echo 9.0 >/src/meshcron/VERSION && touch /run/began")
    checksums = "find /opt/meshcron/{bin,lib} -type f ! -name '*.pyc' -exec cksum {} + | sort"
    before = machine.run(checksums)
    machine.run(
        """setsid /src/scripts/install >/dev/null 2>&1 &
        until find /opt/meshcron -name '*.py' -newer /run/began | grep -q .; do sleep 0.05; done; kill -9 -$!"""
    )
    assert machine.run(checksums) == before

    assert "Installed meshcron 9.0." in machine.run("/src/scripts/install", timeout=600)
    assert "prometheus" in machine.run("/opt/meshcron/bin/pip list")
    assert machine.attempt("ls -A /opt/meshcron | grep -F .next; grep -rlF .next /opt/meshcron/bin").stdout == ""
    machine.run("echo '# changed' >>/src/scripts/api && /src/scripts/install", timeout=600)
    machine.run("cmp /src/scripts/api /opt/meshcron/share/meshcron/scripts/api")
