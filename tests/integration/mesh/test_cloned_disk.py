"""`doctor` and `join` on the clone of a whole disk, whose data directory looks unmoved."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from meshcron.runtime.recovery.clones import REMEDY
from tests.integration.agent.real_agent import meshcron
from tests.integration.mesh.real_cluster import MeshAgent, RealCluster
from tests.integration.mesh.test_adoption import WORKER, start_first, wait_until_ready
from tests.integration.mesh.test_diagnosis import doctor
from tests.integration.mesh.test_identity import copy_while_paused, disguise_copy
from tests.ports import HERE, free_ports

pytestmark = pytest.mark.slow


@pytest.fixture
def site(directory: Path) -> Iterator[RealCluster]:
    """Only `first` runs."""
    with closing(RealCluster(directory, ["first", "second", "third"])) as made:
        start_first(made)
        yield made


def join(site: RealCluster, data_dir: Path) -> tuple[int, str]:
    code = site["first"].call("POST", "/v1/invitations", {})["code"]
    done = meshcron("join", "-", "--data-dir", data_dir, "--key-file", site.key_file, stdin=code)
    return done.returncode, done.stderr


def message(other: MeshAgent) -> str:
    return (
        f"another agent with the node ID of this machine responds at 127.0.0.1:{other.record['gate_port']}: one "
        "machine is a clone of the other, so jobs can run twice"
    )


def test_doctor_and_join_report_a_running_clone_of_the_only_machine(site: RealCluster) -> None:
    """Both agents have the same start number. The original also reaches itself under a name, which is no clone."""
    original, clone, _ = site.agents
    original.stop()
    disguise_copy(shutil.copytree(original.directory, clone.directory))
    [port] = free_ports([HERE], 1)
    original.start("--gate-port", str(port), "--join", f"localhost:{port}")
    clone.start("--name", original.name)
    for one, other in (original, clone), (clone, original):
        code, findings = doctor(one.directory)
        assert (code, findings.get(("agent", "problem"))) == (1, message(other))
    assert (original.running, clone.running) == (True, True)

    clone.kill()
    assert ("agent", "problem") not in doctor(original.directory)[1]
    assert join(site, clone.directory) == (1, f"meshcron: {message(original)}; {REMEDY}\n")

    shutil.rmtree(clone.directory)
    assert join(site, clone.directory) == (0, "")
    clone.start()
    wait_until_ready(clone)
    assert [one["Name"] for one in original.members] == ["first", "second"]


def test_join_fails_on_the_clone_of_a_follower_or_worker_but_can_be_repeated_on_the_original(site: RealCluster) -> None:
    site["third"].flags += WORKER
    site.heal(voters=1)
    for original in site.agents[1:]:
        wait_until_ready(original)
        clone = original.directory.with_suffix(".clone")
        copy_while_paused(original, clone)
        disguise_copy(clone)
        assert join(site, clone) == (1, f"meshcron: {message(original)}; {REMEDY}\n")
        original.stop()
        assert join(site, original.directory) == (0, "")
