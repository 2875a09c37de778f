"""The error for an oversized input names that input and its limit, instead of the request body."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest
import requests
from click.testing import CliRunner

from meshcron.cli.root import root
from tests.integration.cli.real_api import api  # noqa: F401

MIB = "x" * 2**20
ESCAPED = "#" + '"' * 600_000 + "\n"
"""A text that is smaller than 1 MiB as a file, but larger once it is escaped as JSON."""

CASES = {
    "secret": (["secret", "set", "KEY"], MIB * 2, "KEY: is larger than 16 KiB"),
    "add": (["add", "a", "@daily", "--", MIB], "", "command: is larger than 64 KiB"),
    "exec": (["exec", "--all", "--", MIB], "", "command: is larger than 64 KiB"),
    "env": (["set", "bench_job", "--env", f"A={MIB}"], "", "env: is too large.*reduce the job to at most 65536"),
    "apply": (["apply", "f"], f"name: a\ncommand: {MIB}\n", "f:2: a: command: makes the job larger than 64 KiB"),
    "crontab": (["import", "crontab", "f", "--tz", "UTC"], ESCAPED, "f: is too large.*1048576"),
    "calendar": (["calendar", "set", "a", "f"], ESCAPED, "f: is too large.*1048576"),
}


@pytest.mark.parametrize("case", CASES)
def test_the_cli_names_an_oversized_input_and_its_limit(
    api: dict[str, str],  # noqa: F811
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    case: str,
) -> None:
    args, text, error = CASES[case]
    monkeypatch.chdir(tmp_path)
    Path("f").write_text(text)
    result = CliRunner().invoke(
        root, args, input=text, env={"MESHCRON_URL": api["url"], "MESHCRON_TOKEN": api["token"]}
    )
    assert result.exit_code == 2
    assert re.match(f"meshcron: {error}", result.stderr), result.stderr


@pytest.mark.parametrize(
    ("path", "limit"), [("jobs/a", "reduce the job to at most 65536"), ("secrets/A", "a secret has at most 16384")]
)
def test_the_api_responds_413_with_the_size_limit_of_a_job_or_secret(
    api: dict[str, str],  # noqa: F811
    path: str,
    limit: str,
) -> None:
    headers = {"Authorization": f"Bearer {api['token']}"}
    response = requests.put(f"{api['url']}/v1/{path}", json.dumps({"value": MIB}), headers=headers, timeout=60)
    assert (response.status_code, limit in response.json()["error"]["hint"]) == (413, True)
