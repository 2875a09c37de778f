"""A job that must be stoppable, and runs `docker exec`, gets one hint."""

import pytest

from meshcron.service.advice.engine_exec import BOTH_SIDES, unstoppable
from tests.unit.service.advice.reviewed import command as remedy_of
from tests.unit.service.advice.reviewed import job


@pytest.mark.parametrize(
    ("command", "client"),
    [
        ("docker exec db pg_dumpall >/b/all.sql", "docker exec"),
        ("bash -o pipefail -c 'podman exec db pg_dumpall | gzip'", "podman exec"),
        ("cd /shop && docker compose -p shop exec -T db a", "docker compose exec"),
        ("docker-compose -f /srv/compose.yaml exec db a", "docker-compose exec"),
        ("docker exec db 'a", "docker exec"),
    ],
)
def test_every_form_of_exec_gets_the_outline_of_a_container_job(command, client):
    [advice] = unstoppable(job(command=command, timeout="1h"))
    problem = f'a timeout or kill of "dump" stops only {client}, and the command keeps running in the container'
    assert advice.text == f"{problem}. {BOTH_SIDES}"
    assert remedy_of(advice) == (
        "meshcron set dump --container NAME --on MACHINE --pipe-to 'cat >FILE.new && mv FILE.new FILE' -- COMMAND"
    )
