"""The shell examples of scripts.md and api-runs.md, with a real agent and the scripts of the wheel."""

from __future__ import annotations

import re
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest

from tests.integration.agent.real_agent import ROOT, RealAgent, environment
from tests.programs import needs


@needs("curl")
def test_each_installed_script_has_an_example_that_works(agent: RealAgent, tmp_path: Path) -> None:
    setuptools = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]
    directory = "share/meshcron/scripts"
    patterns = setuptools["data-files"][directory]
    scripts = [script for pattern in patterns for script in ROOT.glob(pattern)]
    (tmp_path / directory).mkdir(parents=True)
    for script in scripts:
        shutil.copy(script, tmp_path / directory)
    (tmp_path / "meshcron.token").write_text(agent.token)
    (tmp_path / "meshcron.pem").touch()
    examples = "".join(re.findall(r"(?ms)^```bash\n(.*?)^```", (ROOT / "docs/scripts.md").read_text()))
    assert {script.name for script in scripts} <= {line.split()[0] for line in examples.splitlines()}

    done = subprocess.run(
        ["bash", "-ec", re.sub(r"(?<=MESHCRON_URL=)\S+", agent.url, examples).replace("/opt/meshcron", str(tmp_path))],
        env=environment(HOME=str(tmp_path), MESHCRON_DATA_DIR=str(agent.directory)),
        capture_output=True,
        text=True,
        check=False,
    )

    assert done.returncode == 0, done
    assert "smoke test passed" in done.stdout
    disabled = {job["name"]: job["disabled"] for job in agent.call("GET", "/v1/jobs")}
    assert disabled == {"disk-usage": True, "report": False}
    assert agent.executions("disk-usage")[0]["success"]


@needs("curl")
def test_the_curl_pipeline_starts_a_new_run_each_time_and_exits_with_its_code(agent, tmp_path):
    version = subprocess.check_output(["curl", "--version"], text=True).split()[1]
    if [int(part) for part in version.split(".")[:2]] < [7, 84]:
        pytest.skip("needs curl 7.84")
    script = re.search(
        r"(?s)# Wait for the result of a run.*?```bash\n(.*?)```", (ROOT / "docs/reference/api-runs.md").read_text()
    )[1]
    (tmp_path / ".meshcron-netrc").write_text(f"default login test password {agent.token}\n")
    for code in (0, 3):
        agent.call("POST", "/v1/jobs", {"name": "deploy", "schedule": "@manually", "command": f"exit {code}"})
        command = ["bash", "-c", script.replace("127.0.0.1:8080", agent.url)]
        assert subprocess.run(command, env=environment(HOME=str(tmp_path)), check=False).returncode == code
