"""A smoke test of container jobs with Debian's dockerd. CI runs it."""

import pytest

from tests.systemd import engines
from tests.systemd.clusters import INSTALL
from tests.systemd.container_jobs import add, result, sleeping

pytestmark = pytest.mark.systemd

DUMP = "--container db --user app --pipe-to 'gzip >/root/dump.new && mv /root/dump.new /root/dump.gz'"


def test_a_piped_dump_reaches_the_host_and_a_timeout_keeps_the_previous_one(machines):
    machine = engines.add_machine(machines, "docker")
    engines.start_container(machine, "docker", "db")
    machine.run(INSTALL)
    expected = machine.run("seq 500000 | cksum")

    add(machine, "dump", f"{DUMP} --timeout 1h", "seq 500000")
    machine.run("meshcron run dump --wait")
    assert machine.run("zcat /root/dump.gz | cksum") == expected

    add(machine, "hung", f"{DUMP} --timeout 5s", "trap 'exit 0' TERM; echo half; sleep 1001 & wait")
    add(machine, "wrong", f"{DUMP} --cwd /missing", "seq 1")
    machine.run("meshcron run hung && meshcron run wrong")
    assert result(machine, "hung") == ("timeout", "it exceeded its timeout of 5 s")
    assert result(machine, "wrong") == ("failed", "the engine cannot start the command in db (see the output)")
    assert "/missing" in machine.run("meshcron output wrong")
    assert (sleeping(machine), machine.run("zcat /root/dump.gz | cksum")) == ([], expected)
