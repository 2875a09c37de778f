"""What one outage of many jobs costs a receiver, on three agents with the real timers."""

from __future__ import annotations

import json
import re
import time
from pathlib import Path

import pytest
from playwright.sync_api import Browser

from tests.browser.conftest import overview
from tests.integration.agent.real_agent import wait_for
from tests.integration.mesh.real_cluster import three_voters
from tests.integration.notify import services
from tests.integration.notify.loopback import Hook

pytestmark = [pytest.mark.browser, pytest.mark.named]

REFUSED, FULL = "psql: connection to db1 refused", "tar: No space left on device"

STEPS = re.compile("Run all again|Run 40 jobs|Continue with")


def test_an_outage_of_forty_jobs_costs_at_most_six_messages(chromium: Browser, tmp_path: Path) -> None:
    """Of 100 jobs, 40 fail within a minute with one error, and one with another. Then the 40 are run again, which takes
    each up to 40 seconds."""
    repaired, names = tmp_path / "repaired", [f"report{n:02}" for n in range(40)]
    with (
        Hook() as program,
        Hook(services.discord) as chat,
        three_voters(tmp_path, "--notify-local", "127.0.0.1", module="meshcron") as cluster,
    ):
        agent = cluster.leader

        def bodies():
            return {one.headers["webhook-id"]: json.loads(one.body) for one in list(program.requests)}.values()

        def notified(event):
            return sorted(one["job"] for body in bodies() for one in body["notices"] if one["occasion"] == event)

        agent.call("POST", "/v1/notify", {"name": "program", "to": program.url})
        agent.call("POST", "/v1/notify", {"name": "chat", "to": chat.url + services.DISCORD_PATH})
        commands = {
            name: f"test -e {repaired} || {{ echo {REFUSED}; exit 2; }}; sleep {n}" for n, name in enumerate(names)
        }
        commands |= {"archive": f"echo {FULL}; exit 2"} | {f"healthy{n}": "true" for n in range(59)}
        for name, command in commands.items():
            agent.add(name, command, tags={"role": "db"})
        for name in commands:
            agent.call("POST", f"/v1/jobs/{name}/run?wait=20")
            time.sleep(1.3 if name in names else 0)
        wait_for(lambda: notified("failure") == ["archive", *names], "the failures", 150)
        repaired.touch()
        with overview(chromium, agent, with_script=False) as page:
            while (button := page.get_by_role("button", name=STEPS)).count():
                with page.expect_navigation():
                    button.click()
                if page.locator(".need").count():  # back on the Overview
                    break
        wait_for(lambda: notified("recovery") == names, "the recoveries", 240)
        wait_for(lambda: not any(one["waiting"] for one in agent.call("GET", "/v1/notify")), "all deliveries", 90)
    received = [[body["text"] for body in bodies()], [json.loads(one.body)["content"] for one in chat.requests]]
    print("messages:", [len(texts) for texts in received], *received[1], sep="\n")
    for texts in received:
        assert len(texts) <= 6
        assert [f"Error: {FULL}\n" in text for text in texts if "archive" in text] == [True]
        failures = [text for text in texts if " failed" in text and "report" in text]
        assert all(f"Error: {REFUSED}\n" in text for text in failures)
        assert [name for name in names if name not in "".join(failures)] == []
