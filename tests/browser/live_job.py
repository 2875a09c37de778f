"""A running job that prints what a test gives it."""

from __future__ import annotations

import os
from pathlib import Path

from tests.integration.agent.real_agent import RealAgent, wait_for


def numbered(first: int, last: int) -> str:
    """An output in which each line is its number."""
    return "".join(f"{number}\n" for number in range(first, last + 1))


class LiveJob:
    """A job that copies a named pipe to its output, and fails when the pipe is closed."""

    def __init__(self, agent: RealAgent, directory: Path, name: str) -> None:
        self._agent, self.name, self._printed_bytes = agent, name, 0
        pipe = directory / f"{name}.pipe"
        os.mkfifo(pipe)
        agent.add(name, f"cat {pipe}; exit 1")
        agent.call("POST", f"/v1/jobs/{name}/run")
        self._pipe = pipe.open("wb")
        execution = wait_for(lambda: [found for found in agent.executions(name) if found["status"] == "running"])[0]
        self.url = f"{agent.url}/ui/runs/{execution['run_id']}"
        self._output_path = f"/v1/jobs/{name}/executions/{execution['id']}/output"

    def print(self, output: str | bytes) -> None:
        """Returns when the agent has the output."""
        self._printed_bytes += self._pipe.write(output.encode() if isinstance(output, str) else output)
        self._pipe.flush()
        last_byte = f"{self._output_path}?offset={self._printed_bytes - 1}"
        wait_for(lambda: self._agent.client("GET", last_byte).body, "the output")

    def close(self) -> None:
        self._pipe.close()
