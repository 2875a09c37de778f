"""The cleanup of real output files that have no record, were left by a previous agent, or exceed the size limit."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

from meshcron.domain.model import Execution, Status
from meshcron.runtime.cleanup import Cleanup

Play = Callable[..., None]
Stage = Any


def record(execution_id: str, status: Status = Status.SUCCESS) -> Execution:
    return Execution(
        id=execution_id, uid=1, run_id="r", index=1, revision=1, attempt=1, trigger="schedule", scheduled_wall_us=0,
        due_cluster_us=0, start_by_cluster_us=0, status=status,
    )  # fmt: skip


def make_cleanup(stage: Stage, records: dict[str, Execution], total_bytes_max: int = 10**9) -> Cleanup:
    return Cleanup(
        stage.processes,
        records.get,
        is_replica=lambda: True,
        ask_pruned=AsyncMock(),
        recovered_wall_us=lambda: 0,
        orphan_age_us=0,
        total_bytes_max=total_bytes_max,
        wall_clock_us=lambda: 2 * 10**15,
    )


def sweep(cleaner: Cleanup) -> None:
    for _ in cleaner.sweep():
        pass


def test_the_output_of_an_execution_is_deleted_when_its_history_record_is_pruned(play: Play) -> None:
    """Two other outputs are kept: that of a running execution, and that of an execution whose result is not yet
    committed."""

    async def scenario(stage: Stage) -> None:
        for name in ("kept", "pruned", "uncommitted"):
            await stage.run("echo hello", name)
        stage.processes.forget("kept")
        stage.processes.forget("pruned")
        await stage.started("echo hello; exec sleep 30", "runs")
        await stage.until(lambda: stage.processes.read_output("runs", 0, 9)[0])
        sweep(make_cleanup(stage, {"kept": record("kept"), "runs": record("runs", Status.RUNNING)}))
        await stage.until(lambda: stage.processes.output_path("pruned") is None)
        for name in ("kept", "uncommitted", "runs"):
            assert stage.processes.read_output(name, 0, 9)[0] == b"hello\n"

    play(scenario)


def test_an_agent_cleans_up_the_execution_directories_left_by_a_killed_agent(play: Play, tmp_path: Path) -> None:
    """Each execution has a directory for its output, and a killed agent has left three of them behind. The next agent
    reuses or deletes them. It keeps an output only if the execution is still in the history."""
    left = {"a": "hello\n", "b": "", "pruned": "hello\n"}
    for name, output in left.items():
        directory = tmp_path / "executions" / "open" / name
        directory.mkdir(parents=True)
        (directory / "output").write_text(output)
        (directory / "status").write_text(f"0 {name}\n")

    async def scenario(stage: Stage) -> None:
        sweep(make_cleanup(stage, {name: record(name) for name in ("a", "b")}))
        await stage.until(lambda: not (tmp_path / "executions" / "open" / "pruned").exists())
        assert stage.processes.read_output("a", 0, 9)[0] == b"hello\n"
        assert (tmp_path / "executions" / "kept" / "a").exists()
        assert {remains.execution_id for remains in stage.processes.remains()} == {"a"}
        assert await stage.output("echo next", "next") == "next\n"
        directories = {path.name for path in (tmp_path / "executions" / "open").iterdir()}
        assert directories in ({"next", "a"}, {"next", "b"})

    play(scenario)


def test_outputs_are_deleted_when_their_total_size_exceeds_the_limit(play: Play) -> None:
    """Five executions write 100 kB each, and the limit is 300 kB. Only two outputs remain, although all five executions
    are still in the history."""

    async def scenario(stage: Stage) -> None:
        names = [f"e{number}" for number in range(5)]
        for name in names:
            await stage.run("head -c 100000 /dev/zero", name)
            stage.processes.forget(name)
        assert stage.processes.kept_bytes == 500_000
        sweep(make_cleanup(stage, {name: record(name) for name in names}, total_bytes_max=300_000))
        await stage.until(lambda: sum(stage.processes.output_path(name) is not None for name in names) == 2)

    play(scenario)
