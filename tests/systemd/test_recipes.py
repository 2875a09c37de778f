"""Each recipe of docs/recipes.md works as it is written. Run with `-s` to see the traffic of the second site."""

import json
import os
import re
import shlex
import stat
import time

import pytest
import yaml
from jinja2 import Template

from tests.integration.agent.real_agent import ROOT, wait_for
from tests.systemd import engines, layers
from tests.systemd.clusters import INSTALL, named

pytestmark = [pytest.mark.systemd, pytest.mark.named]


def section(title):
    return (ROOT / "docs/recipes.md").read_text().split(f"\n## {title}")[1].split("\n## ")[0]


def blocks(title, language="bash"):
    """The blocks of the recipe whose heading starts with `title`. A shell block stops at its first error."""
    found = re.findall(rf"^```{language}\n(.*?)^```", section(title), re.MULTILINE | re.DOTALL)
    return [f"set -e\n{block}" if language == "bash" else block for block in found]


def invitation(output):
    return re.search(r"mi1-\S+", output)[0]


def join(member, machine):
    machine.run(f"{INSTALL} --invite {invitation(member.run('meshcron invite'))}")


def statuses(machine, job):
    return [one["status"] for one in machine.json(f"meshcron history {job} --json")]


def ended(machine, job):
    """The job's last execution, once it has ended."""

    def last():
        return machine.json(f"sleep 0.5; meshcron history {job} --json")[0]

    wait_for(lambda: last()["status"] not in {"armed", "waiting", "running"}, f"the end of {job}", 180)
    return last()


@pytest.fixture
def web1(machines):
    machine = named(machines, "web1")
    machine.run(INSTALL)
    return machine


def test_restic_recipe_makes_a_restorable_backup_survives_a_timeout_and_alerts_on_failure(machines, web1):
    [script] = blocks("Back up with restic")
    web1.run(script.replace("https://ntfy.sh/TOPIC", machines.webhook.url), stdin="correct horse\n")
    assert (
        web1.run("RESTIC_PASSWORD='correct horse' restic -r /mnt/backup/restic dump latest /etc/hostname") == "web1\n"
    )

    interrupted = "--timeout 8s --secret RESTIC_PASSWORD -- 'sleep 60 | restic -r /mnt/backup/restic backup --stdin'"
    assert web1.attempt(f"meshcron exec --on web1 {interrupted}").returncode
    assert web1.run("ls /mnt/backup/restic/locks")
    web1.run("meshcron run backup --wait")

    assert web1.attempt("rm -r /mnt/backup; meshcron run backup --wait").returncode
    wait_for(lambda: "Is there a repository" in str(machines.webhook.received()), "the alert", 60)


class Database:
    """A machine with PostgreSQL in the container `db`. The container mounts the machine's /usr, so no registry is
    needed."""

    OPTIONS = (
        "-v /usr:/usr:ro -v /lib:/lib:ro -v /lib64:/lib64:ro "
        "-e PATH=/usr/lib/postgresql/15/bin:/bin -e PGHOST=/tmp -e PGDATA=/tmp/data"
    )

    def __init__(self, machines, engine):
        self.engine = engine
        self.inside = f"{engine} exec -i -u postgres db"
        self.machine = named(
            machines, "web1", layers.with_packages("postgres", ("postgresql-15",)), engines.layer(engine)
        )
        if engine == "docker":  # the upper layer hides the engine's /etc/group
            self.machine.run("groupadd -f docker && systemctl reset-failed && systemctl start docker")
        self.machine.run(f"engine={engine}\n{engines.IMPORT_IMAGES}")
        self.machine.run("grep ^postgres: /etc/passwd >>images/busybox/etc/passwd")
        self.machine.run(f"tar -c -C images/busybox . | {engine} import - localhost/postgres")
        self.machine.run(f"systemctl mask --now postgresql postgresql@15-main && {INSTALL}")
        self.start_empty()

    def start_empty(self):
        self.machine.attempt(f"{self.engine} rm -f db")
        engines.start_container(self.machine, self.engine, "db", "localhost/postgres", options=self.OPTIONS)
        self.machine.run(f"{self.inside} sh -c 'initdb --no-sync && pg_ctl -l /tmp/log -o \"-k/tmp -F\" start'")

    def start_as_service(self, options):
        """Replace the container with one that starts at boot. Its server starts only once /srv/gate/open exists."""
        server = (
            "until [ -e /gate/open ]; do sleep 0.2; done; "
            "[ -d $PGDATA ] || initdb --no-sync; rm -f $PGDATA/postmaster.pid /tmp/.s.*; exec postgres -k /tmp -F"
        )
        self.machine.run(f"""set -e
            mkdir /srv/gate && touch /srv/gate/open && {self.engine} rm -f db
            {self.engine} run -d --name db --restart always -u postgres -v /srv/gate:/gate {options} \
                {engines.RUN_OPTIONS[self.engine]} {self.OPTIONS} localhost/postgres sh -c '{server}'
        """)
        wait_for(lambda: not self.machine.attempt(f"{self.inside} pg_isready").returncode, "the database", 60)

    def sql(self, statements):
        return self.machine.run(f"{self.inside} psql -qAt -v ON_ERROR_STOP=1", stdin=statements)


@pytest.fixture(params=engines.ENGINES)
def database(machines, request):
    return Database(machines, request.param)


FAIL_HALFWAY = "CREATE DATABASE zoo; ALTER DATABASE zoo SET session_preload_libraries = missing"
"""SQL that makes `pg_dumpall` fail halfway: it dumps the other databases, and then cannot connect to `zoo`."""


def test_database_dump_that_fails_halfway_keeps_the_last_dump_restorable(database):
    web1 = database.machine
    database.sql("CREATE TABLE orders AS SELECT n, md5(n::text) FROM generate_series(1, 100000) n")
    orders = "SELECT count(*), md5(string_agg(md5, '' ORDER BY n)) FROM orders"
    expected = database.sql(orders)
    [backup] = blocks("Back up with restic")
    to_file, restore, to_restic = blocks("Dump a database")
    web1.run(backup.replace("meshcron notify", "true"), stdin="correct horse\n")
    assert "warning" not in web1.run(f"exec 2>&1; {to_file}") + web1.run(f"exec 2>&1; {to_restic}", "correct horse\n")
    assert web1.run("stat -c %a /var/backups/db.sql.gz /root/restic-password") == "600\n600\n"
    restic = "restic -r /mnt/backup/restic -p /root/restic-password"
    kept = f"cksum /var/backups/db.sql.gz && {restic} list snapshots --no-lock"
    before = web1.run(kept)

    database.sql(FAIL_HALFWAY)
    assert len(web1.attempt(f"{database.inside} pg_dumpall").stdout) > 3_000_000
    for job in ("dump", "dump-restic"):
        assert web1.attempt(f"meshcron run {job} --wait").returncode
        run = ended(web1, job)
        assert (run["status"], run["exit_code"]) == ("failed", 1)
        assert 'could not access file "missing"' in web1.run(f"meshcron output {job}")
    assert web1.run(kept) == before
    web1.run("meshcron run backup --wait")

    for command in (
        restore.replace("docker", database.engine),
        f"{restic} dump --path /db.sql latest db.sql | {database.inside} psql",
    ):
        database.start_empty()
        web1.run(command)
        assert database.sql(orders) == expected


@pytest.mark.parametrize("has_health_check", [True, False])
def test_dump_that_a_power_cut_has_delayed_waits_for_the_database(machines, has_health_check):
    """With a health check, the job succeeds even without the recipe's `--only-if`."""
    database = Database(machines, "docker")
    web1 = database.machine
    check = "--health-cmd 'pg_isready -h 127.0.0.1' --health-interval 1s --health-start-period 5m"
    database.start_as_service(check if has_health_check else "")
    database.sql("CREATE TABLE orders AS SELECT 'before the power cut' AS note")
    web1.run(blocks("Dump a database")[0])
    if has_health_check:
        web1.run("meshcron set dump --clear only-if")
    web1.run("rm /srv/gate/open /var/backups/db.sql.gz")
    due = int(time.time()) + 15
    web1.run(f"meshcron set dump --tz UTC --schedule '{time.strftime('%S %M %H * * *', time.gmtime(due))}'")
    web1.power_off()
    time.sleep(max(0, due + 15 - time.time()))
    web1.boot()

    def last():
        found = json.loads(web1.attempt("sleep 0.5; meshcron history dump --json").stdout or "[]")
        return found[0] if len(found) == 2 else {"status": "waiting", "reason": ""}

    why = "(starting on web1, not healthy yet)" if has_health_check else "waiting for only_if ("
    wait_for(lambda: why in (run := last())["reason"] or run["status"] == "failed", "the catch-up", 180)
    assert last()["status"] == "waiting", web1.run("meshcron output dump")
    print(web1.run("meshcron ls; meshcron history dump"))
    web1.run("touch /srv/gate/open")
    run = ended(web1, "dump")
    assert (run["status"], run["trigger"]) == ("success", "catch_up")
    assert "before the power cut" in web1.run("zcat /var/backups/db.sql.gz")


@pytest.mark.parametrize("option", ["", "--init"])
def test_a_stopped_dump_crashes_the_server_only_without_init_and_add_warns_of_that(machines, option):
    """The server is the container's command, as in the official image. Whether `pg_dump` outlives its parent is a
    race, so the stopped command has a child that always does."""
    database = Database(machines, "docker")
    web1 = database.machine
    database.start_as_service(option)
    added = web1.run(f"exec 2>&1; {blocks('Dump a database')[0]}")
    assert ("can crash PostgreSQL" in added, "--init" in web1.attempt("meshcron doctor").stdout) == (not option,) * 2

    web1.run("meshcron set dump -- '(trap \"\" TERM; exec sleep 1001) & wait' && meshcron run dump")
    wait_for(lambda: web1.attempt("pgrep -fx 'sleep 1001'").stdout, "the command", 30)
    web1.run("meshcron kill dump")
    assert ended(web1, "dump")["status"] == "killed"
    assert ("terminated by signal" in web1.run("docker logs db 2>&1")) == (not option)


def test_gigabyte_dump_streams_in_bounded_memory_and_survives_an_agent_restart(database):
    """A job pipes a database dump of a gigabyte through `gzip`, and the agent's memory barely grows. The agent restarts
    during a second run, and that dump is complete too."""
    # In the second run, the test pauses `gzip`, so that the dump cannot end before the restart.
    web1 = database.machine
    web1.run(blocks("Dump a database")[0])
    database.sql("CREATE TABLE big AS SELECT repeat(md5(n::text), 1024) FROM generate_series(1, 32768) n")
    checksum = r"grep -v '^\\.*restrict ' | cksum"  # these lines have a random key
    expected = web1.run(f"{database.inside} pg_dumpall | {checksum}")
    assert int(expected.split()[1]) > 2**30

    def peak_kb(processes):
        return [
            int(kb)
            for kb in re.findall(
                r"VmHWM:\s*(\d+)", web1.run(f"for p in {processes}; do cat /proc/$p/status; done; true")
            )
        ]

    agent = "$(systemctl show -P MainPID meshcron)"
    [before] = peak_kb(agent)
    web1.run("meshcron run dump --wait", timeout=600)
    [after] = peak_kb(agent)
    print(f"peak memory of the agent: {before} kB before, {after} kB after")
    assert after - before < 10_000
    assert web1.run(f"zcat /var/backups/db.sql.gz | {checksum}") == expected

    web1.run("rm /var/backups/db.sql.gz && meshcron run dump")
    web1.run(
        'until [ -n "$(find /var/backups -name db.new -size +2000k)" ]; do sleep 0.1; done; kill -STOP $(pgrep -x gzip)'
    )
    web1.run("systemctl restart meshcron")
    wait_for(lambda: not web1.attempt("meshcron show dump").returncode, "the agent", 60)
    assert statuses(web1, "dump")[0] == "running"
    peaks = peak_kb("$(pgrep -s $(ps -o sid= -C gzip))")
    print(f"peak memory of the run's processes on the host: {peaks} kB")
    web1.run("kill -CONT $(pgrep -x gzip)")
    assert max(peaks) < 100_000
    assert ended(web1, "dump")["status"] == "success"
    assert web1.run(f"zcat /var/backups/db.sql.gz | {checksum}") == expected


def test_a_container_that_a_job_starts_is_removed_when_the_run_ends(machines):
    """A job starts a Docker container, as the recipe in the manual describes. The container must be gone after the run
    succeeds, fails, is killed or times out."""
    # The container's `sleep` ignores TERM, because it is PID 1. Podman is not tested: it needs to create device nodes,
    # which services on the test machines cannot do.
    web1 = named(machines, "web1", engines.layer("docker"))
    web1.run(f"engine=docker\n{engines.IMPORT_IMAGES}{INSTALL}")
    [script] = blocks("Run a one-off container")
    container = f"{engines.RUN_OPTIONS['docker']} -v /srv:/srv {engines.BUSYBOX} sh /srv/task"
    web1.run(script.replace("IMAGE COMMAND", container))

    def start(task):
        web1.run("cat >/srv/task && meshcron run report", stdin=task)

    def start_sleeping():
        start("exec sleep 1001")
        wait_for(lambda: web1.attempt("pgrep -fx 'sleep 1001'").stdout, "the container", 30)

    def outcome():
        """The run's status and exit code, and the containers and commands that remain."""
        run = ended(web1, "report")
        return run["status"], run["exit_code"], web1.run("docker ps -aq; pgrep -fx 'sleep 1001' || true")

    start("echo hello")
    assert outcome() == ("success", 0, "")
    assert web1.run("meshcron output report") == "hello\n"
    start("exit 3")
    assert outcome() == ("failed", 3, "")

    client = "$(pgrep -f '^docker run')"
    start_sleeping()
    web1.run(f"kill -9 {client}")
    assert outcome() == ("failed", 137, "")

    start_sleeping()
    web1.run(f"kill -9 $(ps -o ppid= {client}) {client}")
    assert ended(web1, "report")["status"] == "failed"
    start("true")
    assert outcome() == ("success", 0, "")

    start_sleeping()
    web1.run("meshcron kill report")
    assert outcome() == ("killed", 143, "")

    web1.run("meshcron set report --timeout 8s")
    start_sleeping()
    assert outcome() == ("timeout", 143, "")


REPOSITORY = """set -e
mkdir -p /repository kernel/DEBIAN
control() { printf 'Package: kernel\\nVersion: %s\\nArchitecture: all\\nMaintainer: a\\nDescription: b\\n' $1; }
control 1 >kernel/DEBIAN/control && dpkg -b kernel old.deb && dpkg -i old.deb
printf '#!/bin/sh\\n%s\\n' "$postinst" >kernel/DEBIAN/postinst && chmod 755 kernel/DEBIAN/postinst
control 2 >kernel/DEBIAN/control && dpkg -b kernel /repository/new.deb
cd /repository
{ control 2; echo Filename: ./new.deb; stat -c 'Size: %s' new.deb; } >Packages
echo SHA256: $(sha256sum <new.deb | cut -c-64) >>Packages
echo 'deb [trusted=yes] file:/repository ./' >/etc/apt/sources.list
"""
"""Installs version 1 of a package, and offers version 2, which runs `$postinst`."""


def test_update_recipe_upgrades_all_machines_and_reboots_only_where_required(machines, web1):
    web2 = named(machines, "web2")
    join(web1, web2)
    web1.run(f"postinst=true\n{REPOSITORY}")
    web2.run(f"postinst='touch /run/reboot-required'\n{REPOSITORY}")
    boot_id = "cat /proc/sys/kernel/random/boot_id"
    before = [machine.run(boot_id) for machine in (web1, web2)]

    [script] = blocks("Install updates")
    web1.run(f"{script}meshcron run upgrade --wait")
    wait_for(lambda: sorted(statuses(web1, "reboot")) == ["skipped", "success"], "the reboot", 180)
    assert web1.run(boot_id) == before[0]
    assert web2.run(boot_id) != before[1]
    assert [machine.run("dpkg-query -W kernel") for machine in (web1, web2)] == ["kernel\t2\n"] * 2


ONLY_WIREGUARD = """table inet internet { chain in {
    type filter hook input priority 0; iifname eth0 udp dport 51820 accept; iifname eth0 drop;
}; }
"""


def connect_by_wireguard(pair):
    """Connect two machines by a WireGuard tunnel, and block all other traffic between them."""
    keys = [machine.run("umask 077; wg genkey | tee key | wg pubkey").strip() for machine in pair]
    for own, other in ((0, 1), (1, 0)):
        pair[own].run("nft -f -", stdin=ONLY_WIREGUARD)
        pair[own].run(f"""set -e
            mkdir /dev/net && ln -s /tun /dev/net/tun
            systemd-run -p Type=forking wireguard-go wg0
            wg set wg0 listen-port 51820 private-key key \
                peer {keys[other]} endpoint {pair[other].address}:51820 allowed-ips 10.8.0.{other + 1}
            ip address add 10.8.0.{own + 1}/24 dev wg0 && ip link set wg0 up
        """)


def test_second_site_joins_through_a_wireguard_tunnel(machines, tmp_path):
    (tmp_path / "devices").mkdir()  # the machines cannot create device nodes
    os.mknod(tmp_path / "devices/tun", stat.S_IFCHR | 0o600, os.makedev(10, 200))
    web1, cabin = (named(machines, name, tmp_path / "devices") for name in ("web1", "cabin"))
    web1.run(INSTALL)
    connect_by_wireguard((web1, cabin))
    wait_for(lambda: "10.8.0.1" in web1.journal(), "the agent has noticed its new address", 10)

    invite, on_cabin, add = blocks("Add a second site")
    cabin.run(on_cabin.replace("scripts/install", INSTALL), stdin=invitation(web1.run(invite)))
    web1.run(f"{add}meshcron run cabin-etc --wait")
    assert "etc/passwd" in cabin.run("tar -tzf /var/backups/etc.tar.gz")

    def transferred():
        return sum(web1.json("ip -s -j link show eth0")[0]["stats64"][way]["bytes"] for way in ("rx", "tx"))

    time.sleep(10)
    start, before = time.monotonic(), transferred()
    time.sleep(30)
    measured = (transferred() - before) / (time.monotonic() - start) / 1000
    print(f"idle traffic: {measured:.1f} kB/s")
    documented = re.search(r"(\d+) kB/s", (ROOT / "docs/networks.md").read_text())[1]
    assert measured == pytest.approx(int(documented), rel=0.25)


def test_tailscale_recipe_gives_each_signed_in_user_the_configured_role(web1):
    [script] = blocks("Sign in through Tailscale")
    web1.run(script.replace("tailscale serve", "true"))

    def status(login, request):
        headers = {"Host": "web1.example.ts.net", "Origin": "https://web1.example.ts.net", "X-Forwarded-Proto": "https"}
        headers |= {"X-Forwarded-For": "100.64.0.7", "Tailscale-User-Login": login}
        options = " ".join(f"-H '{name}: {value}'" for name, value in headers.items())
        return int(web1.run(f"curl -s -o /dev/null -w '%{{http_code}}' {options} 127.0.0.1:8080{request}"))

    web1.run("meshcron add hello @manually --one -- true")
    assert status("bob@example.org", "/v1/jobs") == 200
    assert status("bob@example.org", "/v1/jobs/hello -X DELETE") == 403
    assert status("alice@example.org", "/v1/jobs/hello -X DELETE") == 200
    assert status("alice@example.org", "/ui/settings") == 200
    assert status("carol@example.org", "/v1/jobs") == 403
    assert status("", "/v1/jobs") == 401


def test_home_assistant_recipe_reads_and_runs_a_job(machines, web1):
    assistant = machines.add()
    assistant.run(f"echo {web1.address} web1 >>/etc/hosts")
    web1.run("meshcron add backup @daily --one -- true")
    [script], [text] = blocks("Add a sensor"), blocks("Add a sensor", "yaml")
    web1.run(script)
    for file in ("meshcron.pem", "meshcron.header"):
        assistant.run(f"install -D /dev/stdin /config/{file}", stdin=web1.run(f"cat {file}"))
    configuration = yaml.safe_load(text)
    sensor, [button] = configuration["command_line"][0]["sensor"], configuration["template"][0]["button"]
    command = configuration["shell_command"][button["press"][0]["action"].removeprefix("shell_command.")]

    def read():
        return assistant.json(sensor["command"])

    def state():
        return Template(sensor["value_template"]).render(value_json=read())

    wait_for(lambda: not web1.attempt("meshcron show backup").returncode, "the leader", 30)
    assert state() == "new"
    assistant.run(command)
    wait_for(lambda: state() == "ok", "the run", 30)
    assert all(read()[name] for name in sensor["json_attributes"])


def test_a_user_service_runs_jobs_and_starts_at_boot(machines):
    machine = machines.add(layers.tools())
    machine.run("useradd -m -s /bin/bash alice && cp -r /src ~alice/src && chown -R alice ~alice")
    [script] = blocks("Run a user service")
    assert "(alice)" in machine.run(f"su -l alice -c {shlex.quote(f'cd src; {script}')}", timeout=300)

    machine.boot()
    again = "setpriv --reuid alice --reset-env ~alice/.local/bin/meshcron run hello --wait"  # without a login
    wait_for(lambda: "(alice)" in machine.attempt(again).stdout, "the service", 60)
    machine.run("test -f ~alice/.local/state/meshcron/local.token")
