"""A JSON file can have half of a surrogate pair, which UTF-8 cannot encode."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from meshcron.cli.root import root
from tests.integration.cli.real_api import api  # noqa: F401


@pytest.mark.parametrize("command", [["apply"], ["import", "dkron"]], ids=" ".join)
@pytest.mark.parametrize("field", ["name", "command"])
def test_the_error_for_half_of_a_surrogate_pair_names_its_field(
    api: dict[str, str],  # noqa: F811
    tmp_path: Path,
    command: list[str],
    field: str,
) -> None:
    file = tmp_path / "jobs.json"
    file.write_text(json.dumps({"name": "a", "schedule": "@daily", "command": "true"} | {field: "a\ud800"}))
    environment = {"MESHCRON_URL": api["url"], "MESHCRON_TOKEN": api["token"]}
    result = CliRunner().invoke(root, [*command, str(file)], env=environment)
    error = f"meshcron: jobs.0.{field}: contains half of a surrogate pair; send whole characters\n"
    assert (result.exit_code, result.stderr) == (2, error)
