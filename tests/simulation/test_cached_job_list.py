"""After random changes to a simulated cluster, the job list has the same bytes with its cache as without it."""

from __future__ import annotations

import json
import random
from contextlib import closing
from datetime import UTC, datetime
from functools import cache
from itertools import cycle
from unittest.mock import patch

import msgspec
import pytest
from msgspec.structs import replace

from meshcron.api.base import encoded_jobs, job_list
from meshcron.api.base.encoded_jobs import EncodedJobs
from meshcron.domain import commands
from meshcron.domain.constants import RANKS
from meshcron.domain.model import Token
from meshcron.service.admin.credentials import token_hash
from meshcron.service.health.status import JobStatus
from meshcron.service.schema import views
from tests.simulation.outcomes import api
from tests.simulation.standalone_scenes import WORKERS, Site, every

SEEDS = range(3)
STEPS = 60
READERS = ("viewer", "operator", "editor", "admin")

NAMES = tuple("abcdefghij")
KINDS = (
    {"schedule": "@manually"},
    {"schedule": every(5), "tags": WORKERS, "start_deadline": "2s"},
    {"schedule": every(10), "tags": WORKERS, "standalone": True},
    {"schedule": every(7), "concurrency": "forbid"},
    {"schedule": "@manually", "lock": "db", "tags": {"role": "web"}},
    {"schedule": every(6), "lock": "db", "tags": {"role": "web"}},
    {"schedule": "0 0 3 * * *", "skip": ["holidays"]},
    {"schedule": every(8), "start_deadline": "1h"},
    {"schedule": "@manually", "retries": 1, "overdue_after": "20s"},
    {"schedule": "", "parent_job": "a"},
)
"""The definitions of the jobs. At first, each name has one of them."""

EDITS = (
    {"metadata": {"x": "1", "y": "2"}},
    {"metadata": {"y": "2", "x": "1"}},
    {"description": 'caf\xe9 "/" \U0001f600'},
    {"command": "echo " + "long " * 4000},
    {"command": "true"},
)

QUERIES = ("?pretty", "?recent=3", "?short=true", "?_order=DESC&_start=1&_end=6", "?disabled=false&_sort=next")


class Scenario:
    """A server and a worker, with jobs of many kinds and a token of each role. The secret of a token is its role."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.site = Site(seed)
        self.site.world.deletable.update(NAMES)
        self.site.fails = lambda _host: self.random.random() < 0.3
        for role in RANKS:
            token = Token(id=role, name=role, role=role, sha256=token_hash(role), created_wall_us=1)
            self.site.do(commands.PutToken(token))
        self.api = api.SimulatedApi(self.site.world, admin_token="admin")
        self.set_calendar("")
        for name, kind in zip(NAMES, KINDS, strict=True):
            response = self.api.send("POST", "/v1/jobs", {"name": name, "command": "true"} | kind)
            assert response.status == 201, response.body
        self.job_token = self.api.send("POST", "/v1/tokens", {"name": "for-a", "jobs": ["a"]}).body["token"]

    def change(self):
        """Make one random change. The API may refuse it, for example if the job does not exist."""
        changes = (self.wait, self.run, self.edit, self.replace, self.delete, self.rename, self.toggle)
        changes += (self.acknowledge, self.pause, self.unpause, self.set_calendar, self.cut_or_heal)
        change = self.random.choice((*changes, self.wait, self.wait, self.run))
        change(self.random.choice(NAMES))

    def _send(self, method, path, body=None):
        response = self.api.send(method, path, body)
        assert response.status < 500, response.body

    def wait(self, _name):
        self.site.lasts = self.random.choice((0.01, 0.01, 9))
        self.site.run(self.random.choice((0.3, 2, 6, 15)))

    def run(self, name):
        self._send("POST", f"/v1/jobs/{name}/run")

    def edit(self, name):
        self._send("PATCH", f"/v1/jobs/{name}", self.random.choice(EDITS))

    def replace(self, name):
        self._send("PUT", f"/v1/jobs/{name}", {"command": "true"} | self.random.choice(KINDS))

    def delete(self, name):
        self._send("DELETE", f"/v1/jobs/{name}")

    def rename(self, name):
        """Rename a job to a free name, which a deleted job had before."""
        free = sorted(set(NAMES) - self.site.voter.agent.state.uids.keys())
        self._send("POST", f"/v1/jobs/{name}/rename", {"new_name": free[0] if free else name})

    def toggle(self, name):
        self._send("POST", f"/v1/jobs/{name}/toggle")

    def acknowledge(self, name):
        self._send("POST", f"/v1/jobs/{name}/seen")

    def pause(self, name):
        target = self.random.choice(({"jobs": [name]}, {"tag": "role=worker"}, {}))
        self._send("POST", "/v1/pause", {"for": "12s"} | target)

    def unpause(self, _name):
        self._send("POST", "/v1/unpause", {})

    def set_calendar(self, _name):
        seconds = self.site.now + self.random.randrange(3) * 86_400
        self._send("PUT", "/v1/calendars/holidays", {"text": f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d}"})

    def cut_or_heal(self, _name):
        if self.site.world.cuts:
            self.site.heal(1)
        else:
            self.site.cut_off(4)

    def listed(self, query, token):
        """The total count and the bytes of a list. Virtual time stands still meanwhile."""
        response = self.api.send_raw("GET", f"/v1/jobs{query}", token=token)
        assert response.status == 200, response.body
        return response.headers["X-Total-Count"], response.body

    def listed_without_cache(self, query, token):
        """The list if each job is rendered alone, as for a GET of that job."""

        def one_by_one(lists, names, _errors, more=None):
            return (lists.show(view, more) for view in lists._service.jobs(names))

        with patch.multiple(job_list.JobLists, encoded=one_by_one, rendered=one_by_one):
            return self.listed(query, token)


class Recording(msgspec.Struct):
    """What a scenario's plain lists contained."""

    inputs: list[views.JobInputs] = []
    """The inputs of each job that did not come from the cache."""
    jobs: list[dict] = []
    """All listed jobs."""


@cache
def play(seed):
    """Compare the lists after each change. The roles take turns, so each gets the jobs that others have cached."""
    scenario, recording = Scenario(seed), Recording()
    with closing(scenario.api), patch.object(job_list, "SKIP_CHECK_JOBS", 4):
        for step, role in zip(range(STEPS), cycle(READERS)):
            scenario.change()
            with patch.object(views, "job", wraps=views.job) as render:
                total, body = scenario.listed("", role)
            assert (total, body) == scenario.listed_without_cache("", role), f"step {step}"
            recording.inputs += [call.args for call in render.call_args_list]
            recording.jobs += json.loads(body)
            if scenario.random.random() < 0.25:
                query = scenario.random.choice(QUERIES)
                assert scenario.listed(query, role) == scenario.listed_without_cache(query, role), f"step {step}"
        for token in "local", scenario.job_token:
            assert scenario.api.send_raw("GET", "/v1/jobs", token=token).status == 403
    return recording


@pytest.mark.parametrize("seed", SEEDS)
def test_each_role_gets_the_same_bytes_as_without_the_cache_although_most_jobs_are_not_rendered(seed):
    recording = play(seed)
    assert len(NAMES) < len(recording.inputs) < len(recording.jobs) / 2


def test_the_scenarios_reach_each_part_of_the_state_of_a_job():
    jobs = [job for seed in SEEDS for job in play(seed).jobs]
    keys = {"skip_reason", "wait_reason", "waits_for", "dependent_jobs", "missed", "seen", "standalone_state"}
    assert {key for job in jobs for key in keys if job.get(key)} == keys
    assert {job["health"]["status"] for job in jobs} >= {"ok", "new", "failed", "running", "paused"}


def without_view_fields(*names):
    return lambda view, *others: (replace(view, **dict.fromkeys(names)), *others)


BROKEN_KEYS = {
    "only the revision": lambda view, *_: view.revision,
    "only the view": lambda view, *_: view,
    "no view": lambda _, *others: others,
    "no status": lambda *inputs: [one for one in inputs if not isinstance(one, JobStatus)],
    "no definition": without_view_fields("job", "revision"),
    "no next tick": without_view_fields("next_wall_us"),
    "no children": without_view_fields("dependents"),
}
"""The other inputs rarely change alone. unit/api/base/test_encoded_jobs.py changes each of them."""


def returns_stale_job(recording):
    jobs = EncodedJobs()
    return any(views.encode(jobs.render(inputs)) != views.encode(views.job(*inputs)) for inputs in recording.inputs)


@pytest.mark.parametrize("broken", BROKEN_KEYS)
def test_the_scenarios_detect_a_cache_that_ignores_an_input(broken):
    """The recorded inputs pass through a cache that compares only a part of them. It must return a stale job."""
    recordings = [play(seed) for seed in SEEDS]
    with patch.object(encoded_jobs, "serialize", lambda inputs: msgspec.json.encode(BROKEN_KEYS[broken](*inputs))):
        assert any(map(returns_stale_job, recordings))
