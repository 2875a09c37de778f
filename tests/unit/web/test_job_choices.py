"""The job form offers existing machines, containers and resources as choices, and keeps selected ones that no longer
exist."""

from __future__ import annotations

import re
from html import unescape

import pytest
from msgspec.structs import replace

from meshcron.domain.model import Resource
from meshcron.domain.notices import NotifyRule
from meshcron.errors import NoLeader
from meshcron.formats.containers import MachineContainers
from meshcron.web.job_choices import CHOICES_MAX, PRESETS
from tests.browser.demo import DemoCluster
from tests.fake_engine import compose_labels
from tests.unit.formats.test_containers import machine
from tests.unit.web.job_form import fields
from tests.unit.web.reading import EVIL, page, words

EDIT = "/ui/jobs/a/edit"


def places(html):
    """The values of "Where" by label."""
    select = html.partition('<select name="where"')[2].partition("</select>")[0]
    return {unescape(label): unescape(value) for value, label in re.findall(r'value="([^"]*)"[^>]*>([^<]*)', select)}


def boxes(html, name):
    return re.findall(rf'type="checkbox" name="{name}" value="([^"]*)"', html)


@pytest.mark.parametrize(
    ("label", "typed", "tags", "container"),
    [
        ("agent2", {}, {"meshcron.host": "agent2"}, ""),
        ("Container db on agent2", {}, {"meshcron.host": "agent2"}, "db"),
        ("All machines", {}, None, ""),
        ("All machines with role=web", {}, {"role": "web"}, ""),
        ("Any one machine with role=web", {}, {"role": "web:1"}, ""),
        ("All machines with role=web", {"tags": "zone=a"}, {"role": "web", "zone": "a"}, ""),
        ("agent2", {"container": "web"}, {"meshcron.host": "agent2"}, "web"),
        ("Container db on any machine with role=db", {"tags": "role=x"}, {"role": "x"}, "db"),
    ],
)
def test_choosing_a_place_in_the_job_form_replaces_the_tags_and_container_of_the_job(
    admin, cluster, label, typed, tags, container
):
    """A user chooses where a job runs, which overwrites the job's tags and container. Values that the user has typed
    into those fields in the same edit are kept."""
    cluster.add_job("a", tags={"role": "db"}, container="db")
    html = page(admin, EDIT)
    assert admin.post(EDIT, **fields(html) | {"where": places(html)[label]} | typed).status == 303
    assert (cluster.views["a"].job.tags, cluster.views["a"].job.container) == (tags, container)


@pytest.mark.parametrize(("typed", "saved"), [({}, "0 * * * *"), ({"schedule": "@weekly"}, "@weekly")])
def test_a_preset_does_not_overwrite_a_typed_schedule(admin, cluster, typed, saved):
    cluster.add_job("a")
    assert admin.post(EDIT, **fields(page(admin, EDIT)) | {"preset": "0 * * * *"} | typed).status == 303
    assert cluster.views["a"].job.schedule == saved


def test_the_schedule_presets_are_valid():
    schedules = DemoCluster().service().schedules
    assert all(schedules.explain(preset, "", "a", 1, crontab_days=True).words for preset in PRESETS)


def test_the_job_form_lists_containers_only_when_the_user_asks(visit, cluster):
    """Choosing "Find containers…" does not save the job, and the containers that were found stay in the form. A Compose
    service with two containers is not offered."""
    responses = [
        [
            MachineContainers(
                "agent1", {"db-1": ["db-1"], "shop/db": ["db-1"], "shop/web": ["web-1", "web-2"], EVIL: [EVIL]}
            ),
            MachineContainers("agent2", error="offline"),
        ]
    ]

    async def containers(_):
        if not responses:
            raise NoLeader("asked again")
        return responses.pop()

    cluster.containers = containers
    admin, job = visit().sign_in("editor"), cluster.add_job("a").job
    form = fields(admin.post(EDIT, **fields(page(admin, EDIT)), do="check").body.decode())
    assert len(responses) == 1
    html = admin.post(EDIT, **form | {"where": places(page(admin, EDIT))["Find containers…"]}).body.decode()
    assert "Found 4 containers. Open the list again to choose. agent2: offline." in words(html)
    assert (EVIL in html, cluster.commands) == (False, [])
    html = admin.post(EDIT, **fields(html) | {"where": "containers"}).body.decode()
    assert "Cannot list the containers: asked again." in words(html)
    offered = [label for label in places(html) if label.startswith("Container")]
    assert offered == [f"Container {EVIL} on agent1", "Container shop/db on agent1"]
    responses.append([])  # saving a new container asks for its Compose project
    assert admin.post(EDIT, **fields(html) | {"where": places(html)[offered[1]]}).status == 303
    assert cluster.views["a"].job == replace(job, container="shop/db", tags={"meshcron.host": "agent1"})


def test_the_job_form_prefixes_a_container_name_with_its_compose_project(visit, cluster):
    """A user enters the container name `db`. On the job's machine, that container belongs to the Compose project
    `shop`, so the form saves `shop/db`."""

    async def containers(_):
        return [machine(f"agent{n}", {"c": compose_labels(name, "db")}) for n, name in ((1, "shop"), (2, "blog"))]

    members = [replace(one, facts={"meshcron.host": one.name}) for one in cluster.member_views()]
    cluster.containers, cluster.member_views = containers, lambda: members
    admin = visit().sign_in("editor")
    # Editing another field leaves the container name unchanged.
    for before, typed, stored in (("web", {"container": "db"}, "shop/db"), ("db", {"owner": "ops"}, "db")):
        cluster.add_job("a", tags={"meshcron.host": "agent1"}, container=before)
        assert admin.post(EDIT, **fields(page(admin, EDIT)) | typed).status == 303
        assert cluster.views["a"].job.container == stored


def test_the_form_offers_existing_jobs_secrets_calendars_and_receivers(admin, cluster):
    cluster.add_job("b")
    cluster.add_job("a", needs=("agent1",))
    for kind, name in (("secret", "KEY"), ("calendar", "holidays"), ("receiver", "ops")):
        cluster.resources[kind, name] = Resource(
            kind, name, '{"kind": "mail", "to": ""}' if kind == "receiver" else "{}"
        )
    html = page(admin, EDIT)
    assert [boxes(html, name) for name in ("parent_jobs", "secrets", "skip", "notify.to")] == [
        ["b"],
        ["KEY", "KEY:file"],
        ["holidays"],
        ["ops", "none"],
    ]
    checked = [("notify.on", "failure"), ("notify.on", "late"), ("secrets", "KEY:file"), ("needs", "")]
    form = {name: text for name, text in fields(html).items() if name not in dict(checked)}
    assert admin.post(EDIT, checked, **form).status == 303
    job = cluster.views["a"].job
    assert (job.notify, job.secrets, job.needs) == (NotifyRule(on=("failure", "late")), {"KEY": "file"}, ())


def test_selected_items_that_no_longer_exist_stay_selected(admin, cluster):
    gone = {"secrets": {"Z": "file", "A": "variable"}, "needs": ("old, nas", "agent1"), "skip": ("fair",)}
    job = cluster.add_job("a", tags={"meshcron.host": "old"}, notify=NotifyRule(to=("ex",)), **gone).job
    html = page(admin, EDIT)
    assert all(f"{name} (not found)" in words(html) for name in ("old", "Z:file", "A", "old, nas", "fair", "ex"))
    assert admin.post(EDIT, **fields(html) | {"retries": "1"}).status == 303
    assert cluster.views["a"].job == replace(job, retries=1)


def test_parents_are_entered_as_text_if_there_are_too_many_jobs_to_list(admin, cluster):
    for number in range(CHOICES_MAX + 1):
        cluster.add_job(f"job{number}")
    cluster.add_job("a", parent_jobs=("job9", "job1"))
    assert '<input name="parent_jobs" value="job9, job1"' in page(admin, EDIT)


def test_fields_without_a_visible_input_are_editable_in_the_yaml(admin, cluster):
    values = {"processors": {"log": {}}, "schedule_seed": "old"}
    job = cluster.add_job("a", **values).job
    html = page(admin, EDIT)
    assert all(f'<input type="hidden" name="{name}"' in html for name in (*values, "crontab_days"))
    form = fields(admin.post(EDIT, **fields(html), do="yaml").body.decode())
    assert admin.post(EDIT, **form | {"yaml": form["yaml"].replace("seed: old", "seed: new")}).status == 303
    assert cluster.views["a"].job == replace(job, schedule_seed="new")
