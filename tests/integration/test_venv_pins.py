"""Which versions scripts/venv installs with the real pip, for a small project whose index is a directory."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

PYPROJECT = 'build-system = { requires = ["builder"], build-backend = "builder" }'

BUILDER = """
import importlib.metadata, pathlib, shutil

def build_editable(directory, *_):
    pathlib.Path("built-with").write_text(importlib.metadata.version("builder"))
    return pathlib.Path(shutil.copy("project-1-py3-none-any.whl", directory)).name
"""

PACKAGES = ("first", "second_one")


def write_wheel(directory, name, version, requires=(), code=""):
    info = f"{name}-{version}.dist-info"
    fields = ["Metadata-Version: 2.1", f"Name: {name}", f"Version: {version}"]
    fields += [f"Requires-Dist: {one}" for one in requires]
    with zipfile.ZipFile(directory / f"{name}-{version}-py3-none-any.whl", "w") as wheel:
        wheel.writestr(f"{name}.py", code)
        wheel.writestr(f"{info}/METADATA", "\n".join(fields))
        wheel.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
        wheel.writestr(f"{info}/RECORD", "")


@pytest.fixture
def checkout(tmp_path):
    """A project whose packages have wheels of versions 1 and 3. Of version 2 there is only a source archive."""
    root = tmp_path / "my checkout"
    shutil.copytree(Path(__file__).parents[2] / "scripts", root / "scripts")
    (root / "pyproject.toml").write_text(PYPROJECT)
    (root / "conf").mkdir()
    (root / "conf/constraints-test.txt").write_text("builder==1\n")
    write_wheel(root, "project", 1, requires=PACKAGES)
    for name in ("builder", *PACKAGES):
        write_wheel(root, name, 1, code=BUILDER)
        (root / f"{name}-2.tar.gz").touch()
        write_wheel(root, name, 3, code=BUILDER)
    subprocess.run([sys.executable, "-m", "venv", root / ".venv"], check=True)
    return root


def install(checkout, **variables):
    """Returns the versions of the build tool and of PACKAGES, and the script's warnings."""
    index = {"PIP_CONFIG_FILE": os.devnull, "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": checkout.as_uri()}
    variables |= index | {"PATH": os.environ["PATH"], "TMPDIR": str(checkout)}
    command = [checkout / "scripts/venv", "product"]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    installed = dict(one.stem.split("-") for one in checkout.glob(".venv/lib/*/site-packages/*.dist-info"))
    versions = [(checkout / "built-with").read_text(), *(installed[name] for name in PACKAGES)]
    return " ".join(versions), re.findall(r"pip cannot (.*)\. Taking the newest", done.stderr)


def test_the_environment_follows_the_pins_unless_they_are_turned_off(checkout):
    pins = checkout / "conf/constraints.txt"
    pins.write_text("first==1\nsecond-one==3\n")
    assert install(checkout) == ("1 1 3", [])
    pins.write_text("first==1\nsecond-one==1\n")
    assert install(checkout) == ("1 1 1", [])
    assert install(checkout, VENV_PINS="off") == ("3 3 3", [])


@pytest.mark.parametrize("pin", ["second-one==2", "second-one==2.5"], ids=["no wheel", "deleted"])
def test_an_unavailable_pin_is_reported_and_the_other_pins_still_hold(checkout, pin):
    (checkout / "conf/constraints.txt").write_text(f"first==1\n{pin} ; sys_platform == 'linux'\n")
    assert install(checkout) == ("1 1 3", [f"get a wheel of {pin}"])
