"""Warnings of `apply` that depend on the members of the cluster."""

from __future__ import annotations

from typing import Any

import pytest

from tests.unit.cli.conftest import Reply, make_member


@pytest.mark.parametrize(("tags", "machines", "warned"), [("", 2, True), ("", 1, False), ("db", 2, False)])
def test_a_child_without_tags(cli: Any, agent: Any, tags: str, machines: int, warned: bool) -> None:
    """It does not inherit the machine of its parent. `add` and `apply` say the same."""
    agent.members = [make_member(f"m{number}", Tags={"role": "db"}) for number in range(machines)]
    agent.will_answer("GET", "/v1/export", Reply(200, []))
    change = {"name": "b", "action": "create", "fields": {}}
    agent.will_answer("POST", "/v1/apply", Reply(200, {"changes": [change], "errors": []}))
    text = "name: b\ncommand: x\nparent_job: a\n" + (f"tags: {{role: {tags}}}" if tags else "")
    applied = cli("apply", "-", "--dry-run", input=text)
    added = cli("add", "b", "--parent", "a", *(["--tag", f"role={tags}"] if tags else []), "--", "x")
    for result in (applied, added):
        assert (result.exit_code, "runs on all 2 machines" in result.stderr) == (0, warned)
