"""The advice that converts a `docker exec` command into a container job keeps each part in the container or on the
host."""

import asyncio
import shlex
import subprocess

import pytest

from meshcron.formats.containers import MachineContainers
from meshcron.service.advice.engine_exec import BOTH_SIDES, FIND_PROJECT
from tests.unit.service.advice.reviewed import command as remedy_of
from tests.unit.service.advice.reviewed import job, member, review


def advice(command, **fields):
    fields = {"command": command, "timeout": "1h", "tags": {"meshcron.host": "nas"}, **fields}
    return review([member("nas")]).of_write(job(**fields))


def arguments(command, **fields):
    [only] = advice(command, **fields)
    return shlex.split(remedy_of(only).removeprefix("meshcron set dump "))


@pytest.mark.parametrize(
    ("rest", "host"),
    [
        ("> /b/all.sql", "cat >/b/all.sql.new && mv /b/all.sql.new /b/all.sql"),
        ("| gzip -9 >/b/all.gz", "gzip -9 >/b/all.gz.new && mv /b/all.gz.new /b/all.gz"),
        ("| restic backup --stdin && restic forget", "restic backup --stdin && restic forget"),
        ("|gzip|age -r x >/b/a", "bash -o pipefail -c 'gzip | age -r x' >/b/a.new && mv /b/a.new /b/a"),
        (">/b/tmp && mv /b/tmp /b/all", "cat >/b/tmp && mv /b/tmp /b/all"),
        ("> /b/$(date +%F)", 'file=/b/$(date +%F) && cat >"$file.new" && mv "$file.new" "$file"'),
        (">> /b/log", "cat >>/b/log"),
        ("> /dev/null", "cat >/dev/null"),
    ],
)
def test_the_advice_for_docker_exec_moves_pipes_and_redirections_into_the_pipe_to_option(rest, host):
    expected = ["--container", "db", "--pipe-to", host, "--", "pg_dumpall"]
    assert arguments(f"docker exec db pg_dumpall {rest}") == expected
    assert arguments(f"bash -o pipefail -c 'docker exec db pg_dumpall {rest}'") == expected


@pytest.mark.parametrize(
    ("command", "fields", "expected"),
    [
        ("docker exec -it -u pg --workdir=/x -e A=1 db a -u", {}, "db --user pg --cwd /x --env A=1 -- 'a -u'"),
        ("docker exec db sh -c 'a >$B'", {}, """db -- "sh -c 'a >$B'" """),
        ("docker exec db a", {"limits": {"memory": 0, "processes": 0}}, "db -- a"),
        ("docker compose -p shop exec -T db a", {}, "shop/db -- a"),
        ("docker-compose -f /srv/Shop/compose.yaml exec db a", {}, "PROJECT/db -- a"),
        ("docker compose exec db a", {"cwd": "/srv/shop"}, "PROJECT/db --clear cwd -- a"),
        ("cd /shop && docker compose exec db a >>log", {}, "PROJECT/db --pipe-to 'cd /shop && cat >>log' -- a"),
        ("podman exec db a | b", {"tags": {}}, "db --on MACHINE --pipe-to b -- a"),
    ],
)
def test_docker_exec_options_become_job_options(command, fields, expected):
    assert arguments(command, **fields) == ["--container", *shlex.split(expected)]


@pytest.mark.parametrize(
    ("command", "fields"),
    [
        ("docker exec db a | restic backup --stdin", {"secrets": {"RESTIC_PASSWORD": "variable"}}),
        ("docker exec db a >/b/all", {"run_as_user": "ann"}),
        ("docker exec db a", {"limits": {"memory": 0, "processes": 9}}),
        ("docker exec db a", {"only_if": "mountpoint /b"}),
        ("docker exec db a >/b/all", {"shell": False}),
        ("docker exec db a $(cat /etc/password)", {}),
        ("docker exec -i db psql </b/all.sql", {}),
        ("docker exec db a 2>/b/errors", {}),
        ("docker exec db a && rm /b/old", {}),
        ("docker exec db a >/b/all; b", {}),
        ("docker exec db a | tee /b/all", {}),
        ("docker exec --privileged db a", {}),
        ("docker exec -e PASSWORD db a", {}),
        ("docker exec db 'a", {}),
        ("docker exec -u", {}),
        ("docker compose exec db a", {}),
    ],
)
def test_docker_exec_that_is_unsafe_to_convert_gets_general_advice_only(command, fields):
    first = advice(command, **fields)[0]
    assert first.text.endswith(BOTH_SIDES)
    assert "--container NAME" in remedy_of(first)


@pytest.mark.parametrize("file", ["all.sql", "'all'.sql", '"$(echo all).sql"'])
def test_the_command_suggested_for_a_redirection_keeps_the_old_file_until_the_new_one_is_complete(tmp_path, file):
    host = arguments(f"docker exec db pg_dumpall >{file}")[3]
    (tmp_path / "all.sql").write_text("good")
    with subprocess.Popen(["sh", "-c", host], stdin=subprocess.PIPE, cwd=tmp_path) as process:
        process.stdin.write(b"x" * 2**20)  # more than a pipe holds, so the command is writing
        assert (tmp_path / "all.sql").read_text() == "good"
    assert {path.name: path.stat().st_size for path in tmp_path.iterdir()} == {"all.sql": 2**20}


@pytest.mark.parametrize(
    ("command", "name"),
    [
        ("cd /opt/immich-app && docker compose exec db a", "immich/db"),
        ("cd /opt/immich-app/ && docker compose -f ./test.yaml exec db a", "test/db"),
        ("docker compose -f /opt/immich-app/docker-compose.yml exec db a", "immich/db"),
        ("cd /opt/immich-app && docker compose exec stopped a", "PROJECT/stopped"),
        ("cd /opt/immich && docker compose exec db a", "PROJECT/db"),
        ("cd /opt/twice && docker compose exec db a", "PROJECT/db"),
        ("cd /opt/on-pi && docker compose exec db a", "PROJECT/db"),
    ],
)
def test_the_compose_project_is_the_one_that_runs_from_the_file_on_the_machine_of_the_job(command, name):
    files = {"immich/db": "/opt/immich-app/docker-compose.yml", "test/db": "/opt/immich-app/test.yaml"}
    files |= dict.fromkeys(("a/db", "b/db"), "/opt/twice/compose.yaml")

    async def containers(_):
        other = MachineContainers("pi", compose_files={"blog/db": "/opt/on-pi/compose.yaml"})
        return [MachineContainers("nas", compose_files=files), other]

    checked = review([member("nas"), member("pi")], containers=containers)
    dump = job(command=command, timeout="1h", tags={"meshcron.host": "nas"})
    asyncio.run(checked.list_projects([dump]))
    [only] = checked.of_write(dump)
    assert remedy_of(only) == f"meshcron set dump --container {name} -- a"
    assert only.text.endswith(FIND_PROJECT) == name.startswith("PROJECT/")


@pytest.mark.parametrize("command", ["docker exec db a", "docker compose -p shop exec db a", "true"])
def test_no_machine_is_asked_if_the_advice_needs_no_compose_project(command):
    checked = review([member("nas")], containers=lambda _: pytest.fail("the machines were asked"))
    asyncio.run(checked.list_projects([job(command=command, timeout="1h")]))
