"""The only voter returns from a snapshot. `systemd/test_rollback.py` does that with whole machines."""

from __future__ import annotations

import re
import shlex
from contextlib import closing
from pathlib import Path

import pytest

from tests.integration.agent.commands import cli
from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import FORM_SECONDS, RealCluster
from tests.integration.mesh.rollbacks import roll_back, take_snapshot
from tests.integration.mesh.test_adoption import start_first, wait_until_ready
from tests.integration.mesh.test_diagnosis import doctor
from tests.integration.notify.loopback import Mailbox
from tests.ports import HERE

pytestmark = [pytest.mark.slow, pytest.mark.expects_rollback]

LOSS = (
    "first, the only voter, was rolled back, or its disk has lost data. The cluster has lost its changes and history "
    "from the snapshot until TIME UTC"
)

EFFECTS = (
    f"{LOSS}. Deleted jobs may be back, and revoked tokens may work again. Runs of that period have no result, even if "
    "they still run, and first may have repeated some. second has kept the newer jobs"
)

MAIL = f"""\
first was rolled back, and the cluster has lost data.

  {EFFECTS}.
  Try: run "meshcron status" on second, check "meshcron token list", and repeat your changes to pauses, secrets, \
calendars, receivers and the cluster key

Read more: meshcron status, on the machine concerned
"""


def without_time(text):
    return re.sub(r"\d{4}-\d\d-\d\d \d\d:\d\d(:\d\d)?", "TIME", text)


def test_a_mail_is_sent_and_the_commands_of_status_restore_the_newer_jobs(tmp_path):
    with Mailbox() as box, closing(RealCluster(tmp_path / "my site", ["first", "second"])) as cluster:
        first, second = start_first(cluster), cluster["second"]
        cluster.heal(voters=1, seconds=FORM_SECONDS)
        on_first, on_second = (("--data-dir", agent.directory) for agent in cluster.agents)
        cli("notify", "add", "me", "me@example.org", "--server", f"smtp://{HERE}:{box.port}", *on_first)
        first.add("deleted")
        snapshot = take_snapshot(first)
        wait_until_ready(first)
        first.add("old", "echo edited")
        first.add("newer", "echo 'größer'\necho b", "0 3 * * *", timezone="Europe/Berlin", timeout="2h")
        first.add("child", parent_jobs=["newer"])
        first.call("DELETE", "/v1/jobs/deleted")
        exported = cli("export", *on_first)
        wait_for(lambda: cli("export", *on_second) == exported, "the replica's copy")

        roll_back(first, snapshot)
        [mail] = wait_for(lambda: box.mails, "the mail", FORM_SECONDS)
        assert mail["Subject"] == "first was rolled back, and the cluster has lost data"
        assert without_time(mail.get_content()) == MAIL
        assert without_time(doctor(first.directory)[1]["jobs", "warning"]) == EFFECTS
        assert first.jobs() == ["deleted", "old"]
        assert LOSS in without_time(second.log)

        wait_for(lambda: cluster.is_one(voters=1), "the replica's return", FORM_SECONDS)
        wait_until_ready(second)
        status = " ".join(cli("status", *on_second).split())
        compare, restore, delete = map(shlex.split, re.findall(r'"((?:meshcron apply|rm) [^"]+)"', status))
        assert "deleted" in cli(*compare[1:], *on_second)
        assert first.jobs() == ["deleted", "old"]
        cli(*restore[1:], *on_second)
        cli("rm", "deleted", *on_second)
        assert cli("export", *on_first) == exported
        cli("rename", "child", "renamed", *on_second)  # no file defines a restored job
        Path(delete[1]).unlink()
        assert "newer-jobs" not in cli("status", *on_second)
