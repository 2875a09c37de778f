"""All machines are destroyed, and a new one is restored from a backup by the documented commands."""

import base64
import json
from collections import Counter

import pytest

from tests.integration.agent.real_agent import wait_for

pytestmark = [pytest.mark.systemd, pytest.mark.named]

INSTALL = "/opt/meshcron/bin/meshcron install"
PASSPHRASE = r"printf '\xef\xbb\xbfcorrect horse\r\n' >/root/passphrase"
BACKUP = "meshcron backup /root/backup --passphrase-file /root/passphrase"
RESTORE = "meshcron restore /root/backup --passphrase-file /root/passphrase --yes"
LISTS = ("export", "secret ls --json", "calendar ls --json")


def test_restore_recreates_a_destroyed_cluster_from_its_backup(machines):
    """All machines are destroyed, and the cluster is restored from a backup. Its jobs, secrets, calendars, receivers,
    tokens and history are back, and no run starts twice."""
    # Starts are counted by a webhook that outlives the machines.
    old, report = [machines.add_with_package() for _ in range(3)], f"curl -s {machines.webhook.url} -d"
    old[0].run(INSTALL)
    for machine in old[1:]:
        machine.run(f"{INSTALL} --invite -", stdin=old[0].json("meshcron invite --json")["code"])
    first = old[0]
    first.run("meshcron secret set PASSWORD", stdin="open sesame")
    first.run("echo 2099-12-24 >days && meshcron calendar set holidays days")
    first.run(f"meshcron notify add ops {machines.webhook.url}")
    token = first.run("meshcron token add ci").strip()
    for name, schedule, more, command in (
        ("tick", "* * * * * *", "", f'{report} "\\"$MESHCRON_SCHEDULED_AT\\""'),
        ("long", "@manually", "--retries 2", f"{report} '\"long\"'; sleep 600"),
        ("secret", "@manually", "--secret PASSWORD", 'test "$PASSWORD" = "open sesame" && seq 3000'),
    ):
        first.run(f"meshcron add {name} '{schedule}' --one {more} -- \"$(cat)\"", stdin=command)
    first.run(f"meshcron add nightly @daily --tag meshcron.host=m2 -- {BACKUP}")
    first.run("meshcron run secret --wait && meshcron run long")

    def starts():
        return Counter(one for one in machines.webhook.received() if isinstance(one, str))

    def more_starts(count):
        wanted = len(starts()) + count
        wait_for(lambda: len(starts()) >= wanted, "more ticks", 60)

    wait_for(lambda: starts()["long"], "the long run", 60)
    more_starts(2)
    before = [first.run(f"meshcron {args}") for args in LISTS]
    records = [one for one in first.json("meshcron history --json -n 1000") if one["status"] == "success"]
    old[1].run(f"{PASSPHRASE}; meshcron run nightly --wait")
    saved = old[1].run("base64 /root/backup")
    assert b"open sesame" not in base64.b64decode(saved)
    assert first.json("meshcron status --json")["mesh"]["last_backup"]

    new = machines.add()
    new.run("cd /src && scripts/install --no-start", timeout=600)
    new.run("base64 -d >/root/backup; echo 'correct horse' >/root/passphrase", stdin=saved)
    refused = new.attempt(RESTORE)
    assert (refused.returncode, "the cluster still runs on m1, m2, m3" in refused.stderr) == (1, True), refused
    more_starts(2)
    for machine in old:
        machine.destroy()

    assert "The service is running and ready" in new.run(RESTORE)
    assert [new.run(f"meshcron {args}") for args in LISTS] == before
    assert [one["name"] for one in new.json("meshcron notify ls --json")] == ["ops"]
    assert "secret" in new.run(f"MESHCRON_TOKEN={token} meshcron ls")
    history = new.json("meshcron history --json -n 1000")
    assert [one for one in records if one not in history] == []
    output = new.attempt("meshcron output secret")  # a backup has only the end of an output
    assert output.stdout.endswith("".join(f"{number}\n" for number in range(2300, 3001)))
    assert (output.returncode, "bytes not kept" in output.stdout + output.stderr) == (1, True)
    new.run("meshcron run secret --wait && meshcron notify test ops")
    more_starts(3)
    assert set(starts().values()) == {1}, json.dumps(starts())
    lost = {one["job_name"] for one in history if (one["status"], one["reason"]) == ("lost", "recovered")}
    assert lost == {"long", "nightly", "tick"}
    assert [one["Name"] for one in new.json("meshcron members --json")] == ["m4"]
