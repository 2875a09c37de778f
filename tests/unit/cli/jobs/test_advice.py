"""The advice for a job that starts `docker exec` itself."""

import pytest

from meshcron.cli.jobs.advice import unstoppable


@pytest.mark.parametrize(
    ("command", "fields", "is_advised"),
    [
        ("docker exec db pg_dumpall", {"timeout": "1h"}, True),
        (" /usr/bin/podman exec -i db psql", {"lock": "db"}, True),
        ("docker container exec db true", {"concurrency": "replace"}, True),
        ("docker exec db true", {"timeout": "0s", "concurrency": "forbid", "lock": ""}, False),
        ("docker exec db true", {"timeout": "1h", "container": "tools"}, False),
        ("docker run --rm db true", {"timeout": "1h"}, False),
        ("echo docker exec db", {"timeout": "1h"}, False),
    ],
)
def test_only_a_command_that_must_be_stopped_gets_the_advice(command, fields, is_advised):
    found = [one.command for one in unstoppable({"name": "dump", "command": command, **fields})]
    assert found == ["meshcron set dump --container NAME -- COMMAND"] * is_advised
