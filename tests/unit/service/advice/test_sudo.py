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
    "command",
    [
        "sudo docker exec db vacuum",
        "cd /srv && sudo -n docker exec db vacuum",
        "sudo -u app docker exec db vacuum",
        "sudo sh -c 'docker exec db dump >/root/a'",
    ],
)
def test_the_advice_on_docker_exec_says_that_a_container_job_cannot_use_sudo(command):
    (found,) = messages([], command=command, timeout="1h")
    assert "needs an agent that can use docker without sudo" in found
