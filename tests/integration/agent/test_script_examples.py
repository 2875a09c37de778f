"""The examples of docs/scripts.md, with a real agent and only the scripts that the wheel contains."""

from __future__ import annotations

import re
import shutil
import subprocess
import tomllib
from pathlib import Path

from tests.integration.agent.real_agent import ROOT, RealAgent, environment
from tests.programs import needs


@needs("curl")
def test_each_installed_script_has_an_example_that_works(agent: RealAgent, tmp_path: Path) -> None:
    setuptools = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]
    [(directory, patterns)] = setuptools["data-files"].items()
    scripts = [script for pattern in patterns for script in ROOT.glob(pattern)]
    (tmp_path / directory).mkdir(parents=True)
    for script in scripts:
        shutil.copy(script, tmp_path / directory)
    (tmp_path / "meshcron.token").write_text(agent.token)
    examples = "".join(re.findall(r"(?ms)^```bash\n(.*?)^```", (ROOT / "docs/scripts.md").read_text()))
    assert {script.name for script in scripts} <= {line.split()[0] for line in examples.splitlines()}

    done = subprocess.run(
        ["bash", "-ec", examples.replace("/opt/meshcron", str(tmp_path)).replace("http://db1:8080", agent.url)],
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
