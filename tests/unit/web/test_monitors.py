"""Monitors in the web UI."""

from __future__ import annotations

import re

from meshcron.domain.constants import MINUTE_US
from meshcron.domain.job_fields import BLANK_JOB
from meshcron.domain.model import Status
from meshcron.service.actions.monitors import secret_hash
from tests.unit.web.job_form import fields, new_form
from tests.unit.web.reading import EVIL, page


def test_the_form_creates_a_monitor_and_ignores_the_hidden_inputs(admin, cluster):
    """The user enters a command and retries, and then switches the form to a monitor, which hides these inputs. They
    are not saved, and no machine has to be chosen."""
    typed = {"name": "a", "schedule": "@daily", "executor": "monitor", "grace": "30m", "command": "x", "retries": "3"}
    previewed = admin.post("/ui/new", **new_form(admin) | typed | {"on": ""}, do="check").body.decode()
    assert ('aria-invalid="true"' in previewed, "Runs outside the cluster" in previewed) == (False, True)
    assert admin.post("/ui/new", **fields(previewed)).status == 303
    job = cluster.views["a"].job
    changed = {name for name in job.__struct_fields__ if getattr(job, name) != getattr(BLANK_JOB, name)}
    assert (changed - {"crontab_days"}, job.grace_us) == ({"name", "schedule", "executor", "grace_us"}, 30 * MINUTE_US)
    assert admin.post("/ui/jobs/a/edit", **fields(page(admin, "/ui/jobs/a/edit")) | {"grace": ""}).status == 303
    assert (cluster.views["a"].job.is_monitor, cluster.views["a"].job.grace_us) == (True, 0)


def test_an_editor_creates_a_ping_url_and_is_warned_before_replacing_it(admin, visit, cluster):
    uid = cluster.add_job("a", executor="monitor", command="").uid
    assert "has no ping URL yet" in page(admin, "/ui/jobs/a")
    assert visit().sign_in("operator").send("/ui/jobs/a", do="ping-url").status == 403
    shown = admin.send("/ui/jobs/a", do="ping-url").body.decode()
    [secret] = set(re.findall(r"http://10.0.0.1:8080/ping/([\w-]+)", shown))
    assert "stops working" in admin.send("/ui/jobs/a", do="ask-ping-url").body.decode()
    assert cluster.ping_hashes == {uid: secret_hash(secret)}
    html = page(admin, "/ui/jobs/a")
    assert ("Replace URL" in html, secret in html) == (True, False)


def test_no_page_offers_to_run_a_monitor_or_places_it_on_a_machine(admin, cluster):
    cluster.add_job("router", executor="monitor", command="")
    run = cluster.add_execution("router", Status.FAILED, trigger="ping", node_id="", agent="", output_tail=EVIL)
    for path in ("/ui", "/ui/jobs/router", f"/ui/runs/{run.run_id}"):
        html = page(admin, path)
        assert ("router" in html, 'value="run"' in html, "&lt;script" in html, EVIL in html) == (
            True,
            False,
            True,
            False,
        )
    assert ">external<" in page(admin, "/ui/jobs")
    assert "router" not in page(admin, "/ui/machines/agent1")
