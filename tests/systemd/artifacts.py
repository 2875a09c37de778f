"""Installs each amd64 artifact of scripts/release on a fresh machine, and runs a scheduled job there.

Usage, as root: python -m tests.systemd.artifacts DIRECTORY VERSION
"""

import contextlib
import io
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.systemd import layers
from tests.systemd.machines import Machines

INSTALLATIONS = {
    "meshcron-{version}-py3-none-any.whl": (
        "python3.15 -m venv /opt/wheel && /opt/wheel/bin/pip install {file} && /opt/wheel/bin/meshcron install",
        "/opt/wheel",
    ),
    "meshcron-{version}.tar.gz": ("tar xzf {file} && meshcron-*/scripts/install", "/opt/meshcron"),
    "meshcron_{version}_amd64.deb": ("DEBIAN_FRONTEND=noninteractive apt-get --yes install {file}", "/opt/meshcron"),
    "meshcron-{version}-amd64.tar.gz": ("tar xzf {file} && meshcron-*/meshcron install", "/usr/local/meshcron/current"),
}
"""The command that installs each artifact, and the directory of the program. A machine has no checkout, and pip finds
only the pinned dependencies."""


def wait_until(machine, condition):
    machine.run(f"until {condition}; do [ $SECONDS -lt 90 ] || exit 1; sleep 1; done")


def check_scripts(machine, program="/opt/meshcron"):
    """Check that exactly the scripts of docs/scripts.md are installed, that every user may execute them, and that they
    reach the agent. The manual is beside them, where the help says, and every user may read it."""
    scripts = f"{program}/share/meshcron/scripts"
    documented = re.findall(r"^\| `([a-z-]+)[ `]", (layers.CHECKOUT / "docs/scripts.md").read_text(), re.MULTILINE)
    installed = machine.run(f"cd {scripts} && stat -c '%n %U %a' *").splitlines()
    assert set(installed) == {f"{name} root 755" for name in documented}, f"{scripts} contains {installed}"
    index = machine.run("meshcron --help").rpartition("Manual: ")[2].strip()
    machine.run(f"[ '{index}' -ef {scripts}/../docs/README.md ] && runuser -u nobody -- test -r '{index}'")
    machine.run(f"{scripts}/smoke-test")
    page = machine.run(f"{scripts}/api GET /ui")
    assert "<html" in page, f"the web UI responded with {page!r}"


def check(machine, install, program, version):
    """Install an artifact. Check that the service has the release's version, starts a job on schedule, and serves the
    API and the web UI to the installed scripts."""
    machine.run("ip link delete eth0")  # leaves only loopback
    machine.run(f"{install} && rm -rf meshcron-*", timeout=600)
    wait_until(machine, "meshcron status")
    running = machine.json("meshcron status --json")["agent"]["version"]
    assert running == version, f"the agent has version {running}"
    machine.run("meshcron add scheduled '@every 2s' --tz Europe/Berlin -- 'echo $((6 * 7))'")
    wait_until(machine, "meshcron history scheduled --status success --json | grep -q node_name")
    run = machine.json("meshcron history scheduled --status success --json")[0]["id"]
    output = machine.run(f"meshcron output scheduled {run}")
    assert output == "42\n", f"the job printed {output!r}"
    check_scripts(machine, program)


def main(directory, version):
    with tempfile.TemporaryDirectory() as temporary:
        work = Path(temporary)
        shutil.copytree(directory, work / "layer/artifacts")
        disk = [work / "layer", *layers.fresh_machine()]
        for pattern, (install, program) in INSTALLATIONS.items():
            name = pattern.format(version=version)
            journal = io.StringIO()
            try:
                with contextlib.redirect_stdout(journal), Machines(work, disk, []) as machines:
                    check(machines.add(), install.format(file=f"/artifacts/{name}"), program, version)
            except (AssertionError, subprocess.TimeoutExpired) as error:
                sys.exit(f"{journal.getvalue()}\n{name} failed its check: {error}")
            print(f"{name}: installed, and ran a scheduled job and the API scripts", flush=True)


if __name__ == "__main__":
    for number in signal.SIGHUP, signal.SIGINT, signal.SIGTERM:
        signal.signal(number, lambda *_: sys.exit(1))  # removes the machines
    main(*sys.argv[1:])
