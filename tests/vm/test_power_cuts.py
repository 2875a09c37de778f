"""A power cut during or just after an upgrade leaves an agent that starts, of the old or the new version."""

import json

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.vm.guest import SERIAL_PORT, SLOW_SECONDS

pytestmark = pytest.mark.named

NO_WRITEBACK = "sysctl -q vm.dirty_writeback_centisecs=0 vm.dirty_background_ratio=90 vm.dirty_ratio=95"
"""Disables the kernel's writeback after 30 s. A real machine finishes an upgrade before that, but the emulated one does
not."""

COMMIT = "date >/root/other && sync /root/other"
"""Makes ext4 commit its journal, as it does every 5 s: new files are on the disk, and their content is not."""

PACKAGES = "/opt/meshcron/lib/python3.15/site-packages"


def cut_after(home, script):
    """Cut the power as soon as `script` has finished, boot, and check that a job runs. Returns the agent's version."""
    guest = home.guest
    guest.start(f"{NO_WRITEBACK} && {{ {script}; }} && {COMMIT}; echo exit $? >{SERIAL_PORT}")
    assert wait_for(home.log, "the moment of the cut", 2 * SLOW_SECONDS) == ["exit 0"], guest.run("cat /root/output")
    guest.cut()
    guest.boot()
    guest.run("systemctl is-enabled meshcron && systemctl start meshcron")  # waits for the start that is under way
    assert guest.run(f"find {PACKAGES}/meshcron -name '*.py' ! -name __init__.py -empty") == ""
    guest.set_clock()
    home.wait_until_online()
    home.add("hello", "@manually", "guest")
    home.cli("run", "hello")
    home.wait_for_success("hello")
    return version(home)


def version(home):
    status = 'curl -sf -H "Authorization: Bearer $(cat /var/lib/meshcron/local.token)" localhost:8080/v1/'
    return json.loads(home.guest.run(status))["agent"]["version"]


def upgrade(new):
    return f"echo {new} >/src/meshcron/VERSION && /src/scripts/install >/root/output 2>&1"


def upgrade_until(new, condition):
    """A script that starts an upgrade, and freezes it once a condition holds."""
    wait = f"until {condition}; do kill -0 $! || break; sleep 0.2; done"
    return f"touch /run/began; set -m; {{ {upgrade(new)}; }} & {wait}; kill -STOP -$!"


def test_power_cut_while_pip_writes_leaves_the_old_version(home):
    old = version(home)
    written = "/opt/meshcron/{.,.next}/lib/*/site-packages/meshcron/core/turn.py"
    condition = f"{{ for file in {written}; do [ $file -nt /run/began ] && break; done; }}"
    assert cut_after(home, upgrade_until("9.1", condition)) == old


def test_power_cut_right_after_the_new_files_are_in_place_leaves_the_new_version(home):
    assert cut_after(home, upgrade_until("9.2", f"[ -e {PACKAGES}/meshcron-9.2.dist-info ]")) == "9.2"


def test_power_cut_right_after_the_upgrade_ends_leaves_the_new_version(home):
    assert cut_after(home, upgrade("9.3")) == "9.3"


def test_the_install_command_syncs_the_program_files_so_that_they_survive_a_power_cut(home):
    """pipx and uv do not sync the files that they install to disk, so `meshcron install` must. The test uses `cp` in
    place of these tools."""
    replace = f"cd {PACKAGES} && cp -a meshcron new && echo 9.4 >new/VERSION && rm -r meshcron && mv new meshcron"
    assert cut_after(home, f"{replace} && meshcron install --no-start >/root/output 2>&1") == "9.4"
