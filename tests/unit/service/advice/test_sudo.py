"""The rules for commands look through `sudo` and its options."""

import pytest

from meshcron.service.advice.commands import split_sudo
from tests.unit.service.advice.reviewed import messages

FORMS = [
    "sudo ",
    "/usr/bin/sudo -n ",
    "sudo -u app -H ",
    "sudo -Eu app ",
    "sudo --user app -- ",
    "sudo -uroot A='b c' ",
]


@pytest.mark.parametrize("sudo", FORMS)
def test_a_service_start_behind_sudo_keeps_sudo_in_its_remedy(sudo):
    assert split_sudo(f"{sudo}systemctl start x") == (sudo, "systemctl start x")
    (found,) = messages([], command=f"{sudo}systemctl start x")
    assert "systemctl start --wait x" in found
    assert "sudo" in found


@pytest.mark.parametrize("sudo", FORMS)
def test_a_pipe_is_judged_by_the_program_behind_sudo(sudo):
    assert messages([], command=f"{sudo}echo 1 | tee /a") == []
    assert messages([], command=f"{sudo}pg_dumpall | gzip >/a")[0].startswith("if pg_dumpall fails")


def test_pipefail_stays_inside_sudo():
    (found,) = messages([], command="sudo -u app sh -c 'dump | gzip'")
    assert "sudo -u app bash -o pipefail -c" in found


@pytest.mark.parametrize(
    ("command", "container"),
    [
        ("sudo docker exec db vacuum", "db"),
        ("cd /srv && sudo -n docker exec db vacuum", "db"),
        ("sudo -u app podman exec db vacuum", "NAME"),
        ("sudo sh -c 'docker exec db dump >/root/a'", "NAME"),
    ],
)
def test_docker_exec_is_converted_only_if_sudo_just_gives_access_to_the_engine(command, container):
    (found,) = messages([], command=command, timeout="1h")
    assert f"Try: meshcron set dump --container {container} " in found
