"""`meshcron import ofelia` against the real API and a fake container engine. `systemd/test_import_ofelia.py` uses the
real engines."""

import shlex

import pytest

from meshcron.domain.model import HOST_TAG
from tests.fake_engine import compose_labels, fake_engine
from tests.integration.cli.real_api import api, cli, data  # noqa: F401

DUMP = {"schedule": "0 0 3 * * *", "command": "pg_dumpall -f '/backup/all db'"}

SOCKET = "/var/run/docker.sock"
OFELIA = {"ofelia.enabled": "true", "ofelia.service": "true"}
FORK = OFELIA | {
    "org.opencontainers.image.source": "https://github.com/netresearch/ofelia",
    "org.opencontainers.image.vendor": "Netresearch DTT GmbH",
}
ORIGINAL_DETAILS = {"image": "mcuadros/ofelia:latest", "mounts": [SOCKET]}
FORK_DETAILS = {"image": "ghcr.io/netresearch/ofelia:latest", "mounts": [SOCKET]}


def labels(**jobs):
    found = {f"ofelia.job-exec.{name}.{key}": value for name, job in jobs.items() for key, value in job.items()}
    return found | {"ofelia.enabled": "true"}


@pytest.fixture
def containers(cli, tmp_path, monkeypatch):  # noqa: F811
    """A function that sets the containers of this machine. It adds one for Ofelia if there is none."""

    def set_containers(found, **details):
        has_scheduler = any("ofelia.service" in container for container in found.values())
        fake_engine(tmp_path / "docker", found if has_scheduler else found | {"scheduler": OFELIA}, details=details)

    monkeypatch.setenv("PATH", str(tmp_path))
    yield set_containers
    for name in jobs(cli):
        cli("rm", name)


def jobs(run):
    return {job["name"]: job for job in data(run("export", "--json"))["jobs"] if job["name"] != "bench_job"}


def field(run, key):
    return {name: job.get(key) for name, job in jobs(run).items()}


def add_commands(output):
    """The arguments of each `meshcron add` that the import has printed."""
    return [shlex.split(line.partition(": meshcron ")[2]) for line in output.splitlines() if ": meshcron add " in line]


def test_ofelia_jobs_are_imported_as_disabled_jobs_after_the_user_confirms(cli, containers):  # noqa: F811
    """Ofelia defines its jobs in container labels. The import shows what it found, and asks for confirmation. It then
    creates disabled jobs that are pinned to this machine."""
    more = {"user": "postgres", "environment": '["A=1"]', "no-overlap": "true", "tty": "false"}
    containers({"db": labels(dump=DUMP | more), "web": {"ofelia.job-exec.x.command": "true"}})
    plan = cli("import", "ofelia", "--dry-run").output
    assert DUMP["command"] in plan
    assert "nothing was changed" in cli("import", "ofelia", typed="n\n", code=130).output
    assert jobs(cli) == {}

    output = cli("import", "ofelia", "--tz", "Europe/Berlin", typed="y\n").output
    assert "Stop Ofelia, then run: meshcron enable db-dump" in output
    [(machine,)] = [job["tags"].values() for job in jobs(cli).values()]
    assert f"db on {machine}" in plan
    assert jobs(cli) == {
        "db-dump": DUMP
        | {"name": "db-dump", "container": "db", "tags": {HOST_TAG: machine}, "timezone": "Europe/Berlin"}
        | {"disabled": True, "shell": False, "run_as_user": "postgres", "env": {"A": "1"}, "concurrency": "forbid"}
    }


@pytest.mark.parametrize("key", ["privileged", "tags", "usr", "environment.A", "Schedule"])
def test_a_job_with_a_label_that_cannot_be_imported_is_left_to_the_user(cli, containers, key):  # noqa: F811
    containers({"db": labels(dump=DUMP | {key: DUMP["schedule"]}, good=DUMP)})
    output = cli("import", "ofelia", "--yes", code=2).output
    assert "db-dump: skipped, because these labels cannot be imported" in output
    assert (list(jobs(cli)), len(add_commands(output))) == (["db-good"], 1)


@pytest.mark.parametrize("label", ["ofelia.job_exec.other.command", "ofelia.job-exec"])
def test_a_label_that_belongs_to_no_job_fails_the_import(cli, containers, label):  # noqa: F811
    containers({"db": labels(dump=DUMP) | {label: "x"}})
    assert f"not imported: {label}." in cli("import", "ofelia", "--yes", code=2).output
    assert list(jobs(cli)) == ["db-dump"]


def test_an_engine_that_cannot_list_its_containers_fails_the_import(cli, containers, tmp_path):  # noqa: F811
    containers({"db": labels(dump=DUMP)})
    (tmp_path / "podman").write_text("#!/bin/sh\nexit 1\n")
    (tmp_path / "podman").chmod(0o755)
    assert "podman cannot list containers" in cli("import", "ofelia", "--yes", code=2).output
    assert list(jobs(cli)) == ["db-dump"]


def test_an_ofelia_import_never_replaces_an_existing_job(cli, containers):  # noqa: F811
    """An existing job is unchanged by a second import, and by a label that results in the same job name."""
    cli("add", "db-own", "@daily", "--all", "--disabled", "--", "true")
    containers({"db": labels(dump=DUMP, **{"a-b": DUMP})})
    cli("import", "ofelia", "--yes")
    before = jobs(cli)
    other = DUMP | {"command": "other"}
    containers({"db": labels(dump=other, own=other), "db-a": labels(b=other)})
    output = cli("import", "ofelia", "--yes", code=2).output
    assert "db-dump: already imported" in output
    assert "not imported: db-a-b, db-own." in output
    assert jobs(cli) == before


@pytest.mark.parametrize("name", ["db-dump", "nightly"])
def test_an_imported_job_is_recognized_after_it_has_moved_into_a_file(cli, containers, name):  # noqa: F811
    containers({"db": labels(dump=DUMP)})
    cli("import", "ofelia", "--yes")
    text = cli("export", "db-dump").stdout.replace("db-dump", name)
    cli("apply", "-", "--prune", "--yes", typed=text)
    assert "db-dump: already imported" in cli("import", "ofelia", "--yes").output
    assert list(jobs(cli)) == [name]


def test_unsupported_jobs_are_listed_and_the_others_imported(cli, containers):  # noqa: F811
    others = {"ofelia.job-local.host.command": "id", "ofelia.job-run.once.image": "debian"}
    containers({"db": labels(dump=DUMP, bad=DUMP | {"environment": "=1"}) | others})
    output = cli("import", "ofelia", "--yes", code=2).output
    assert "db-host: skipped, because it is a job-local" in output
    assert (
        'db-once: skipped, because it is a job-run, and only job-exec is imported. The recipe "Run a one-off' in output
    )
    assert "not imported: db-bad, db-host, db-once." in output
    assert 'or create them with "meshcron add"' in output
    assert list(jobs(cli)) == ["db-dump"]


def test_the_import_fails_if_no_container_has_ofelia_labels(cli, containers):  # noqa: F811
    containers({"db": {}})
    assert "no running container has the label" in cli("import", "ofelia", code=3).output


def test_an_imported_ofelia_job_refers_to_its_container_by_the_compose_service(cli, containers):  # noqa: F811
    """An imported job names the Compose service instead of the container. If the service has several containers, that
    would be ambiguous, so the job keeps the container's name."""
    # The one-off container `shop-db-run-1` gets no job.
    found = {
        "shop-db-1": labels(dump=DUMP) | compose_labels("shop", "db"),
        "shop-db-run-1": labels(dump=DUMP) | compose_labels("shop", "db", one_off=True),
        "blog-db-1": compose_labels("blog", "db"),
        "web-1": compose_labels("shop", "web"),
        "web-2": compose_labels("shop", "web"),
        "ofelia": OFELIA | labels(clean=DUMP | {"container": "web-2"}),
    }
    containers(found, ofelia=ORIGINAL_DETAILS)
    cli("import", "ofelia", "--yes")
    assert field(cli, "container") == {"shop-db-1-dump": "shop/db", "web-2-clean": "web-2"}
    assert "shop-db-1-dump: already imported" in cli("import", "ofelia", "--yes").output


@pytest.mark.parametrize(
    ("services", "is_fork", "is_imported"),
    [
        (["shop/web"] * 3, False, False),
        (["shop/web"] * 3, True, False),
        (["shop/db", "blog/db"], True, False),
        (["shop/db", "shop/web"], False, False),
        (["shop/db", "shop/web"], True, True),
    ],
)
def test_jobs_whose_names_collide_in_ofelia_are_not_imported(cli, containers, services, is_fork, is_imported):  # noqa: F811
    found = {f"c{n}": labels(dump=DUMP) | compose_labels(*one.split("/")) for n, one in enumerate(services)}
    containers(found | {"ofelia": FORK if is_fork else OFELIA}, ofelia=FORK_DETAILS if is_fork else ORIGINAL_DETAILS)
    output = cli("import", "ofelia", "--yes", code=0 if is_imported else 2).output
    assert list(jobs(cli)) == (["c0-dump", "c1-dump"] if is_imported else [])
    assert ("run only one of them" in output) != is_imported


@pytest.mark.parametrize(
    ("schedule", "readings"),
    [
        ("0 0 1 * *", ["0 0 1 * * *", "0 0 1 * *"]),
        ("0 */15 * * *", ["0 */15 * * * *", "0 */15 * * *"]),
        ("30 45 2 * *", ["30 45 2 * * *"]),
        ("0 3 * * 0", ["0 3 * * 0"]),
    ],
)
def test_an_ambiguous_five_field_schedule_is_not_imported(cli, containers, schedule, readings):  # noqa: F811
    """The first of five fields may mean seconds or minutes. The import prints one `meshcron add` command for each
    meaning, so that the user can choose."""
    containers({"db": labels(dump=DUMP | {"schedule": schedule})})
    commands = add_commands(cli("import", "ofelia", "--yes", code=2).output)
    assert jobs(cli) == {}
    for command, reading in zip(commands, readings, strict=True):
        cli(*command)
        assert field(cli, "schedule") == {"db-dump": reading}
        cli("rm", "db-dump")


def test_a_five_field_schedule_from_the_ofelia_fork_is_imported_as_standard_cron(cli, containers):  # noqa: F811
    """In the fork of Ofelia, the first of five fields is the minute, so the schedule is imported unchanged."""
    containers({"db": labels(dump=DUMP | {"schedule": "0 0 1 * *"}), "ofelia": FORK}, ofelia=FORK_DETAILS)
    cli("import", "ofelia", "--yes")
    assert field(cli, "schedule") == {"db-dump": "0 0 1 * *"}


@pytest.mark.parametrize("command", ["find /tmp -name '*.old' -exec rm {} +", "'/opt/my script'"])
def test_jobs_defined_on_the_ofelia_container_need_a_docker_socket_mount(cli, containers, command):  # noqa: F811
    """If the Ofelia container does not mount the Docker socket, the import only prints an equivalent `meshcron add`
    command. A volume that is merely named `docker.sock` does not count, because any image can declare one."""
    more = {"container": "db", "user": "1000:1000", "environment": '["A=1", "B=a b"]', "no-overlap": "true"}
    found = {"db": {}, "ofelia": OFELIA | labels(dump=DUMP | more | {"command": command, "working-dir": "/srv"})}
    containers(found, ofelia={"env": ["TZ=Asia/Tokyo"], "mounts": ["/var/lib/docker/volumes/docker.sock/_data"]})
    [add] = add_commands(cli("import", "ofelia", "--yes", code=2).output)
    assert jobs(cli) == {}
    cli(*add)
    added = jobs(cli)
    cli("rm", "db-dump")

    containers(found, ofelia={"env": ["TZ=Asia/Tokyo"], "mounts": [SOCKET]})
    cli("import", "ofelia", "--yes")
    assert jobs(cli) == added
    assert (added["db-dump"]["container"], added["db-dump"]["timezone"]) == ("db", "Asia/Tokyo")


@pytest.mark.parametrize(
    ("holder", "target", "reason"),
    [
        ({}, {"container": "db"}, "it runs in another container"),
        (OFELIA, {"container": "stopped"}, "no running container has the name stopped"),
        (OFELIA, {}, "has no label container"),
    ],
)
def test_a_job_whose_target_container_is_uncertain_is_not_imported(cli, containers, holder, target, reason):  # noqa: F811
    containers({"db": {}, "holder": holder | labels(dump=DUMP | target)}, holder={"mounts": [SOCKET]})
    assert reason in cli("import", "ofelia", "--yes", code=2).output
    assert jobs(cli) == {}


@pytest.mark.parametrize(
    "details",
    [{"mounts": [SOCKET, "/etc/localtime"]}, {"env": ["TZ=CET-1CEST"]}, {"env": ["TZ=Asia/Tokyo"]}],
    ids=["file", "no name", "two zones"],
)
def test_the_tz_option_is_required_if_the_time_zone_of_ofelia_is_unknown(cli, containers, details):  # noqa: F811
    second = {"second": OFELIA} if "TZ=Asia/Tokyo" in details.get("env", ()) else {}
    containers({"db": labels(dump=DUMP), "ofelia": OFELIA} | second, ofelia=details)
    assert "Ofelia's time zone is unknown" in cli("import", "ofelia", "--yes", code=2).output
    cli("import", "ofelia", "--yes", "--tz", "Europe/Berlin")
    assert field(cli, "timezone") == {"db-dump": "Europe/Berlin"}


@pytest.mark.usefixtures("containers")
def test_the_tz_option_is_required_for_a_new_time_of_day_if_ofelia_is_stopped(cli, tmp_path):  # noqa: F811
    often = DUMP | {"schedule": "@every 5m"}
    fake_engine(tmp_path / "docker", {"db": labels(often=often)})
    cli("import", "ofelia", "--yes")
    fake_engine(tmp_path / "docker", {"db": labels(often=often, dump=DUMP)})
    assert "unknown, because its container is not running" in cli("import", "ofelia", "--yes", code=2).output
    assert list(jobs(cli)) == ["db-often"]
    cli("import", "ofelia", "--yes", "--tz", "Europe/Berlin")
    assert field(cli, "timezone") == {"db-dump": "Europe/Berlin", "db-often": None}
    assert "meshcron enable db-dump db-often" in cli("import", "ofelia").output


def test_a_dry_run_names_the_ofelia_notification_labels_but_hides_their_values(cli, containers):  # noqa: F811
    alerts = {"ofelia.smtp-password": "hunter2", "ofelia.webhook.chat.url": "hunter2"}
    containers({"db": labels(dump=DUMP | {"slack-webhook": "hunter2"}), "ofelia": OFELIA | alerts})
    plan = cli("import", "ofelia", "--dry-run", code=2).output
    assert "not imported: ofelia.smtp-password, ofelia.webhook.chat.url. To get alerts" in plan
    assert "db-dump: skipped, because these labels cannot be imported: slack-webhook" in plan
    assert "hunter2" not in plan


@pytest.mark.parametrize("scheduler", [{"ofelia": FORK}, {}], ids=["image", "labels"])
def test_jobs_imported_from_the_ofelia_fork_keep_their_user_and_working_directory(cli, containers, scheduler):  # noqa: F811
    own = DUMP | {"user": "default", "working-dir": "/srv"}
    containers({"db": labels(plain=DUMP, own=own, named=DUMP | {"user": "app"})} | scheduler, ofelia=FORK_DETAILS)
    cli("import", "ofelia", "--yes")
    assert field(cli, "run_as_user") == {"db-plain": "nobody", "db-own": None, "db-named": "app"}
    assert field(cli, "cwd") == {"db-plain": None, "db-own": "/srv", "db-named": None}


@pytest.mark.parametrize(
    ("schedulers", "details", "more", "reason"),
    [
        ({"ofelia": FORK}, FORK_DETAILS | {"mounts": [SOCKET, "/srv/config.ini"]}, {}, "sets default-user"),
        ({"ofelia": FORK}, FORK_DETAILS | {"image": "own-build"}, {}, "an old or modified image"),
        ({"ofelia": FORK | {"ofelia.default-user": "app"}}, FORK_DETAILS, {}, "has the label ofelia.default-user"),
        ({"ofelia": OFELIA}, FORK_DETAILS, {}, "an old or modified image"),
        ({"ofelia": FORK, "other": OFELIA}, FORK_DETAILS, {}, "may use root"),
        ({"ofelia": FORK}, FORK_DETAILS, {"env-file": "/app.env", "depends-on": "x"}, "needs depends-on, env-file"),
        ({"ofelia": OFELIA}, ORIGINAL_DETAILS, {"user": "default"}, "but mcuadros/ofelia is running"),
        ({"ofelia": OFELIA}, ORIGINAL_DETAILS, {"working-dir": "/srv"}, "but mcuadros/ofelia is running"),
    ],
)
def test_a_job_that_might_run_differently_than_in_ofelia_is_not_imported(
    cli,  # noqa: F811
    containers,
    schedulers,
    details,
    more,
    reason,
):
    found = {"db": labels(dump=DUMP | more, named=DUMP | {"user": "app"})}
    containers(found | schedulers, ofelia=details, other=ORIGINAL_DETAILS)
    assert reason in cli("import", "ofelia", "--yes", code=2).output
    assert list(jobs(cli)) == ["db-named"]


def test_changing_a_job_imported_from_ofelia_does_not_warn_that_it_comes_from_a_file(cli, containers):  # noqa: F811
    containers({"db": labels(dump=DUMP)})
    cli("import", "ofelia", "--yes")
    for command in (["enable", "db-dump"], ["disable", "db-dump"], ["rename", "db-dump", "dump"]):
        assert "comes from a file" not in cli(*command).output
    assert list(jobs(cli)) == ["dump"]


def test_a_renamed_job_is_recognized_by_the_next_import(cli, containers):  # noqa: F811
    containers({"db": labels(dump=DUMP)})
    cli("import", "ofelia", "--yes")
    cli("rename", "db-dump", "nightly")
    output = cli("import", "ofelia", "--yes").output
    assert "db-dump: already imported as nightly" in output
    assert "then run: meshcron enable nightly\n" in output
    assert list(jobs(cli)) == ["nightly"]

    containers({"db": labels(dump=DUMP, bad=DUMP | {"environment": "=1"})})
    assert "not imported: db-bad." in cli("import", "ofelia", "--yes", code=2).output


@pytest.mark.parametrize(
    "difference",
    [{"schedule": "@weekly"}, {"command": "true"}, {"user": "app"}, {"environment": "A=1"}],
    ids=lambda difference: next(iter(difference)),
)
def test_a_renamed_job_does_not_hide_a_different_new_job(cli, containers, difference):  # noqa: F811
    containers({"db": labels(dump=DUMP)})
    cli("import", "ofelia", "--yes")
    cli("rename", "db-dump", "nightly")
    containers({"db": labels(added=DUMP | difference, dump=DUMP)})
    cli("import", "ofelia", "--yes")
    assert sorted(jobs(cli)) == ["db-added", "nightly"]


def test_an_imported_job_stands_for_only_one_job_of_one_container(cli, containers):  # noqa: F811
    containers({"db": labels(dump=DUMP, kept=DUMP)})
    cli("import", "ofelia", "--yes")
    cli("rename", "db-dump", "nightly")
    containers({"app": labels(other=DUMP), "db": labels(dump=DUMP, extra=DUMP, kept=DUMP)})
    cli("import", "ofelia", "--yes")
    assert sorted(jobs(cli)) == ["app-other", "db-extra", "db-kept", "nightly"]


def test_passwords_become_secrets_and_a_renamed_job_is_still_recognized(cli, containers):  # noqa: F811
    def dump(password, **more):
        return DUMP | {"environment": f'["A=1", "PGPASSWORD={password}"]'} | more

    def secrets():
        return {secret["name"]: secret["jobs"] for secret in data(cli("secret", "ls", "--json"))}

    containers({"db": labels(a=dump("hunter2"), b=dump("hunter22"), c=dump("hunter2", tty="true", command="x y"))})
    output = cli("import", "ofelia", "--dry-run", "--json", code=2).output
    assert secrets() == {}
    output += cli("import", "ofelia", "--yes", code=2).output
    assert "db-a: PGPASSWORD becomes the secret PGPASSWORD\n" in output
    assert secrets() == {"PGPASSWORD": ["db-a"], "PGPASSWORD_AGENT1": ["db-b"]}
    assigning = f'export PGPASSWORD="$PGPASSWORD_AGENT1"; exec {DUMP["command"]}'
    assert field(cli, "command") == {"db-a": DUMP["command"], "db-b": assigning}
    assert (field(cli, "shell"), field(cli, "env")["db-b"]) == ({"db-a": False, "db-b": None}, {"A": "1"})

    cli("rename", "db-b", "second")
    output += cli("import", "ofelia", "--yes", code=2).output
    assert "db-b: already imported as second" in output
    cli(*add_commands(output)[-1])
    assert secrets() == {"PGPASSWORD": ["db-a", "db-c"], "PGPASSWORD_AGENT1": ["second"]}
    assert "hunter2" not in output + str(jobs(cli))


def test_a_password_that_a_shell_assigns_becomes_a_secret(cli, containers):  # noqa: F811
    containers({"db": labels(a=DUMP | {"command": "sh -c 'DB_PASS=hunter2 dump'"})})
    output = cli("import", "ofelia", "--yes").output
    assert field(cli, "command") == {"db-a": """sh -c 'DB_PASS="$DB_PASS_1" dump'"""}
    assert list(field(cli, "secrets")["db-a"]) == ["DB_PASS_1"]
    cli("rename", "db-a", "second")
    output += cli("import", "ofelia", "--yes").output
    assert ("db-a: already imported as second" in output, "hunter2" in output + str(jobs(cli))) == (True, False)
