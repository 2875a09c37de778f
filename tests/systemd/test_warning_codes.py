"""The manual's warning codes work with Debian's rsync and restic."""

import re

import pytest

from tests.integration.agent.real_agent import ROOT, wait_for
from tests.systemd.clusters import INSTALL, named

pytestmark = [pytest.mark.systemd, pytest.mark.named]

RUN_WHILE_A_FILE_VANISHES = """
import fcntl, os, signal, subprocess
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO])
with open("/srv/data/first") as first:
    fcntl.fcntl(first, fcntl.F_SETLEASE, fcntl.F_WRLCK)
    run = subprocess.Popen(["meshcron", "run", "mirror", "--wait"])
    signal.sigwait([signal.SIGIO])
    os.remove("/srv/data/second")
exit(run.wait())
"""
"""A lease blocks rsync when it opens the first file. By then, it has listed the second."""

MAKE_UNREADABLE_FILE = "touch /home/unreadable && mount --bind /sys/class/net/lo/speed /home/unreadable"
"""Even root cannot read this file, because the loopback interface has no speed."""


def example(page, title):
    """The first shell block of a section of the manual. It stops at its first error."""
    text = (ROOT / "docs" / page).read_text().split(f"\n## {title}")[1]
    return "set -e\n" + re.search(r"```bash\n(.*?)```", text, re.DOTALL)[1]


def results(machine, job):
    """The status, exit code and warning code of each run, oldest first."""
    runs = reversed(machine.json(f"meshcron history {job} --json"))
    return [(one["status"], one["exit_code"], one.get("warning_exit_code")) for one in runs]


def wait_for_child(machine, expected):
    wait_for(lambda: [status for status, *_ in results(machine, "child")] == expected, f"the child: {expected}", 60)


@pytest.fixture
def web1(machines):
    machine = named(machines, "web1")
    machine.run(INSTALL)
    return machine


def test_rsync_warns_of_a_vanished_file_and_fails_without_its_source(web1):
    web1.run("mkdir -p /srv/data /mnt/backup && echo text | tee /srv/data/first /srv/data/second")
    web1.run(example("job-failures.md", "Succeed with a warning").replace("@daily", "@manually"))
    web1.run("meshcron add child --parent mirror --on-parent -- ls /mnt/backup/data")

    web1.run("python3 -", stdin=RUN_WHILE_A_FILE_VANISHES)
    wait_for_child(web1, ["success"])
    assert web1.run("meshcron output child") == "first\n"

    assert web1.attempt("rm -r /srv/data; meshcron run mirror --wait").returncode
    wait_for_child(web1, ["success", "skipped"])
    assert results(web1, "mirror") == [("success", 24, 24), ("failed", 23, None)]


def test_restic_recipe_warns_of_an_unreadable_file_and_still_prunes(machines, web1):
    recipe = example("recipes.md", "Back up with restic").replace("'0 3 * * *'", "@manually")
    web1.run(recipe.replace("https://ntfy.sh/TOPIC", machines.webhook.url), stdin="correct horse\n")
    web1.run("meshcron add child --parent backup --on-parent -- true")
    restic = "RESTIC_PASSWORD='correct horse' restic -r /mnt/backup/restic"
    [complete] = web1.run(f"{restic} list snapshots").split()

    web1.run(f"{MAKE_UNREADABLE_FILE} && meshcron run backup --wait")
    wait_for_child(web1, ["success"])
    assert web1.run(f"{restic} dump latest /etc/hostname") == "web1\n"
    assert complete not in web1.run(f"{restic} list snapshots")

    def warnings():
        notices = [one for message in machines.webhook.received() for one in message["notices"]]
        return [(one["job"], one["warning_exit_code"]) for one in notices if one["occasion"] == "warning"]

    wait_for(lambda: warnings() == [("backup", 3)], "the alert", 60)

    # Debian's restic is older than 0.19, where `forget` exits with 3 if it cannot remove a snapshot.
    wrapper = '#!/bin/sh\n[ "$1" = forget ] && exit 3\nexec /usr/bin/restic "$@"\n'
    web1.run("install /dev/stdin /usr/local/bin/restic", stdin=wrapper)
    assert web1.attempt("meshcron run backup --wait").returncode
    assert results(web1, "backup") == [("success", 0, None), ("success", 3, 3), ("failed", 1, None)]
