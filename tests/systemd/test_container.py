"""conf/Dockerfile and conf/compose.yaml under Debian's Podman and dockerd, which run on the test machines."""

import re
import shutil
import subprocess
import sys

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.systemd import base_image, engines, layers
from tests.systemd.engines import STORAGE
from tests.systemd.test_recipes import blocks

pytestmark = [pytest.mark.systemd, pytest.mark.named]

PACKAGES = ("podman", "crun")
PODMAN_COMPOSE = "podman-compose==1.6.0"  # Debian 12 has 1.0.3, which fails with `network_mode: host`

COMPOSE = (
    "cd /src/conf && PYTHONPATH=/compose python3 -m podman_compose --in-pod=0 --podman-run-args=--cgroups=disabled"
)
MESHCRON = "podman exec meshcron meshcron"

BUILD = "podman build --isolation chroot --layers=false --build-arg BASE=base -f conf/Dockerfile -t meshcron ."

ENABLE_LINES = r"sed -Ei 's,# (pid:|cap_add:|- /),\1,; s,TZ: UTC,TZ: Asia/Tokyo,' /src/conf/compose.yaml"
OVERRIDE = "services: {meshcron: {cap_drop: [MKNOD]}}"

LABELS = {
    "ofelia.enabled": "true",
    "ofelia.job-exec.hang.schedule": "@yearly",
    "ofelia.job-exec.hang.command": "sh -c 'id -un; sleep 601 & sleep 602'",
    "ofelia.job-exec.hang.user": "app",
}


def podman_layer():
    """/debs with the packages that Podman adds to a machine, and podman-compose in /compose."""

    def build(root):
        layers.download(root, PACKAGES)
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--target", root / "compose", PODMAN_COMPOSE]
        subprocess.run(pip, check=True)

    return layers.cached("podman", (PACKAGES, PODMAN_COMPOSE), build)


def build_image(host):
    """Build with Podman. A step of `docker build` needs MKNOD, which the test machines cannot grant."""
    host.run("mkdir /var/lib/containers && mount -t tmpfs tmpfs /var/lib/containers")  # vfs copies whole images
    host.run("dpkg --install /debs/*.deb && cat >/etc/containers/storage.conf", STORAGE, timeout=600)
    host.run("podman import /base.tar base", timeout=600)
    host.run(f"cd /src && {BUILD}", timeout=900)


def status(machine):
    wait_for(lambda: machine.attempt(f"{MESHCRON} status").returncode == 0, "the agent", 120)
    return machine.json(f"{MESHCRON} status --json")


def test_containerized_agent_joins_runs_jobs_and_keeps_its_identity(machines):
    service, host = machines.add_with_package(), machines.add(podman_layer(), base_image.layer())
    service.run("/opt/meshcron/bin/meshcron install")
    build_image(host)

    code = service.run("meshcron invite").split()[-1]
    host.run(f"{COMPOSE} run -T --rm meshcron join {code}")
    host.run(f"{COMPOSE} up -d")
    assert status(host)["mesh"]["cluster"] == service.json("meshcron status --json")["mesh"]["cluster"]
    members = {one["Name"]: one["id"] for one in service.json("meshcron members --json")}
    assert set(members) == {"m1", "m2"}
    service.run("meshcron add first @yearly --tag meshcron.host=m2 -- 'cat /proc/1/comm'")
    assert "tini" in service.run("meshcron run first --wait && meshcron output first")

    host.run("podman exec meshcron /opt/meshcron/bin/python -m meshcron.cli.health")

    host.run(f"{COMPOSE} down && {COMPOSE} up -d")
    status(host)
    assert {one["Name"]: one["id"] for one in host.json(f"{MESHCRON} members --json")} == members


def machine_with_image(machines, *more_layers):
    """A machine with Docker, Compose and the image of conf/Dockerfile."""
    host = engines.add_machine(
        machines, "docker", engines.compose_layer(), podman_layer(), base_image.layer(), *more_layers
    )
    build_image(host)
    host.run("podman save meshcron | docker load && docker tag localhost/meshcron meshcron", timeout=600)
    return host


def start_with_docker(machines, *more_layers):
    """A machine whose agent was started from conf/compose.yaml, with the lines for container jobs enabled."""
    host = machine_with_image(machines, *more_layers)
    host.run(f"{ENABLE_LINES} && cat >/src/conf/compose.override.yaml", OVERRIDE)
    host.run("cd /src/conf && docker compose up -d")
    wait_for(lambda: host.attempt("docker exec meshcron meshcron status").returncode == 0, "the agent", 120)
    return host


def test_containerized_agent_runs_and_stops_jobs_in_other_containers(machines):
    """PID 1 of the container `db` is not root, so the agent needs SYS_PTRACE to recognize the job's processes."""
    host, meshcron = start_with_docker(machines), "docker exec -i meshcron meshcron"
    engines.start_container(host, "docker", "db", labels=LABELS, options="--user app")
    host.run(f"{meshcron} import ofelia --tz UTC", stdin="y\n")
    [job] = host.json(f"{meshcron} ls --json")
    host.run(f"{meshcron} set {job['name']} --timeout 5s")
    assert host.attempt(f"{meshcron} run {job['name']} --wait").returncode != 0
    assert [run["status"] for run in host.json(f"{meshcron} history {job['name']} --json")] == ["timeout"]
    assert host.run(f"{meshcron} output {job['name']}") == "app\n"
    assert host.run("pgrep -af ^sleep | cut -d' ' -f2-") == "sleep 86400\n"

    assert "03:00 Asia/Tokyo" in host.run(f"{meshcron} add local '0 3 * * *' -- true")
    host.run(f"{meshcron} add zone @yearly -- 'date +%Z'")
    assert host.run(f"{meshcron} run zone --wait") == "JST\n"
    assert "docker restart meshcron" in host.run(f"{meshcron} config set slots 32 2>&1")
    assert "The running agent uses this value" in host.run(f"{meshcron} config set run_as nobody")
    assert "docker stop meshcron" in host.attempt(f"{meshcron} service stop").stderr

    command = "docker exec db id -un >/var/backups/all"
    added = host.attempt(f"{meshcron} add dump @yearly --on m1 --timeout 1h -- '{command}'")
    assert "Try: meshcron set dump --container NAME" in added.stderr
    host.run(f"{meshcron} set dump --container db --pipe-to 'cat >/var/backups/all' -- 'id -un'")
    host.run(f"{meshcron} run dump --wait")
    assert host.run("cat /var/backups/all") == "app\n"


def postgres_layer():
    """Only the /usr of PostgreSQL, because its users and dpkg's files would conflict with those of the engine."""
    whole = layers.with_packages("postgres", ("postgresql-15",))
    return layers.cached(
        "postgres-usr", whole.name, lambda root: shutil.copytree(whole / "usr", root / "usr", symlinks=True)
    )


def start_postgres(host):
    """Start PostgreSQL in the container `db`, which takes the programs from the machine's /usr."""
    host.run("echo postgres:x:1001:1001::/tmp:/bin/sh >>images/busybox/etc/passwd")
    host.run("tar -c -C images/busybox . | docker import - postgres")
    shared = " ".join(f"-v {path}:{path}:ro" for path in ("/usr", "/lib", "/lib64"))
    variables = "-e PATH=/usr/lib/postgresql/15/bin:/bin -e PGHOST=/tmp -e PGDATA=/tmp/data"
    engines.start_container(host, "docker", "db", "postgres", options=f"{shared} {variables}")
    start = 'initdb --no-sync && pg_ctl -l /tmp/log -o "-k/tmp -h127.0.0.1 -F" start'
    host.run(f"docker exec -u postgres db sh -c '{start} && psql -c \"CREATE TABLE orders AS SELECT 4711\"'")


def test_dump_recipe_in_the_image_reaches_the_host_and_fails_without_the_volume(machines):
    host = start_with_docker(machines, postgres_layer())
    start_postgres(host)
    recipe = f'exec 2>&1; meshcron() {{ docker exec meshcron meshcron "$@"; }}\n{blocks("Dump a database")[0]}'

    def recreate():
        host.run("cd /src/conf && docker compose up -d --force-recreate")
        wait_for(lambda: host.attempt("docker exec meshcron meshcron show dump").returncode == 0, "the agent", 120)

    assert "warning" not in host.run(recipe)
    recreate()
    dump = host.run("zcat /var/backups/db.sql.gz")
    assert "\n4711\n" in dump
    assert "database cluster dump complete" in dump

    host.run("sed -i '\\,- /var/backups:,d' /src/conf/compose.yaml")
    recreate()
    host.run("docker exec meshcron meshcron rm dump")
    failed = host.attempt(recipe)
    assert failed.returncode != 0
    assert "Not on a volume, and so deleted with that container: /var/backups/db.new" in failed.stdout
    assert "cannot create /var/backups/db.new" in failed.stdout


def test_the_setting_of_the_manual_helps_if_another_container_uses_port_8080(machines):
    host = start_with_docker(machines)
    host.run("cd /src/conf && docker compose down")
    engines.start_container(host, "docker", "web")
    host.run("docker exec web httpd -p 8080 && cd /src/conf && docker compose up -d")
    wait_for(lambda: "cannot listen on 127.0.0.1:8080" in host.run("docker logs meshcron 2>&1"), "the error", 120)

    [setting] = re.findall("`(MESHCRON_HTTP: .*?)`", (layers.CHECKOUT / "docs/containers.md").read_text())
    host.run(f"cd /src/conf && sed -i '/TZ: /a\\      {setting}' compose.yaml && docker compose up -d")
    wait_for(lambda: host.attempt("docker exec meshcron meshcron status").returncode == 0, "the agent", 120)
    host.run("docker exec meshcron /opt/meshcron/bin/python -m meshcron.cli.health")
