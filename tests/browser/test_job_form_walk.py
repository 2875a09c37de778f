"""A seeded random walk through the job form: what the user entered is what the form shows, and what is stored.

MESHCRON_SEEDS changes the number of walks, and MESHCRON_FIRST_SEED the first seed. This module reads the inputs,
the YAML and the stored job with parsers of its own.
"""

from __future__ import annotations

import os
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, nullcontext
from typing import Any

import pytest
import yaml
from playwright.sync_api import Browser, Locator, Page

from meshcron.domain.model import Resource
from tests.browser.conftest import WAIT_MS
from tests.browser.demo import DemoCluster, served, signed_in
from tests.browser.demo_jobs import PLANS

pytestmark = pytest.mark.browser

SEEDS = int(os.environ.get("MESHCRON_SEEDS", "2"))
FIRST = int(os.environ.get("MESHCRON_FIRST_SEED", "0"))

STEPS = 12
PAUSE_SHARE = 0.4
"""After this share of the keystroke bursts and clicks, the user waits for the preview."""

TEXTS = {
    "command": ["date", "echo a: b # c", "cd /srv\nmake"],
    "schedule": ["0 3 * * *", "0 30 * * * *", "@hourly"],
    "timezone": ["", "Europe/Berlin", "Asia/Tokyo"],
    "owner": ["", "Ann Lee", "no", "007"],
    "cwd": ["", "/srv", "/srv/my data"],
    "description": ["", "One.\nTwo: three"],
    "retries": ["", "1", "10"],
    "limits.processes": ["", "5", "50"],
}
MAPS = {"env": "\n", "metadata": "\n", "tags": " "}
"""The separator of the entries."""
KEYS = ["ZONE", "TARGET", "DAYS", "DAY", "A"]
VALUES = ["3", "30", "srv", "true", "a.b"]
PICKS = {"secrets": ["TOKEN", "KEY", "PASSWORD"], "parent_jobs": ["c", "b", "a"]}
FLAGS = {"disabled": False, "shell": True, "ephemeral": False}
CONCURRENCY = ["allow", "forbid", "queue"]
PRESETS = {"Every hour": "0 * * * *", "Sundays at 04:00": "0 4 * * 0"}
ALL, ONE = "All machines", "Any one machine"

Values = dict[str, Any]


def values_of(job: Values) -> Values:
    """What the walk compares of a job in YAML or JSON."""
    tags = dict(job.get("tags") or {})
    where = tags.pop("meshcron.host", ONE if any(value.endswith(":1") for value in tags.values()) else ALL)
    tags.pop("meshcron.os", None)
    flat = job | {"limits.processes": (job.get("limits") or {}).get("processes")}
    return {
        **{name: str(flat.get(name) or "") for name in TEXTS},
        **{name: job.get(name) or {} for name in MAPS},
        **{name: set(job.get(name) or ()) for name in PICKS},
        **{name: job.get(name, default) for name, default in FLAGS.items()},
        "concurrency": job.get("concurrency", "allow"),
        "tags": {key: value.removesuffix(":1") for key, value in tags.items()},
        "where": where,
    }


class Walk:
    """A user of the form. `entered` is what the user means the job to be."""

    def __init__(self, page: Page, seed: int, job: Values) -> None:
        self.page, self.random, self.entered = page, random.Random(seed), values_of(job)
        self.is_in_yaml = False
        self.unfold()

    def unfold(self) -> None:
        self.page.locator(".editor details").evaluate_all("groups => groups.forEach(group => group.open = true)")

    def field(self, name: str) -> Locator:
        return self.page.locator(f'.editor [name="{name}"]:not([type=hidden])')

    def maybe_pausing(self) -> AbstractContextManager[object]:
        """Around an edit. The wait ends when the agent has responded to the page's request for a preview."""
        if self.random.random() > PAUSE_SHARE:
            return nullcontext()
        return self.page.expect_request_finished(lambda request: "do=check" in (request.post_data or ""))

    def type(self, name: str, text: str) -> None:
        """Deletes the end of the field that differs from the text, and types the rest in bursts."""
        field = self.field(name)
        before = field.input_value()
        at = next((at for at, pair in enumerate(zip(before, text, strict=False)) if pair[0] != pair[1]), None)
        at = min(len(before), len(text)) if at is None else at
        field.evaluate("(field, at) => { field.focus(); field.setSelectionRange(at, field.value.length); }", at)
        if before[at:]:
            with self.maybe_pausing():
                self.page.keyboard.press("Backspace")
        last = max(at, len(text) - 1)  # without its last character, a value is often valid too
        middle = self.random.randint(at, last)
        for burst in filter(None, (text[at:middle], text[middle:last], text[last:])):
            with self.maybe_pausing():
                self.page.keyboard.type(burst)

    def edit_text(self) -> None:
        name = self.random.choice(list(TEXTS))
        self.entered[name] = self.random.choice(TEXTS[name])
        self.type(name, self.entered[name])

    def random_map(self) -> dict[str, str]:
        return {key: self.random.choice(VALUES) for key in self.random.sample(KEYS, self.random.randint(0, 3))}

    def edit_map(self) -> None:
        name = self.random.choice(list(MAPS))
        self.entered[name] = self.random_map()
        self.type(name, MAPS[name].join(f"{key}={value}" for key, value in self.entered[name].items()))

    def click_picks(self) -> None:
        name = self.random.choice(list(PICKS))
        for item in self.random.choices(PICKS[name], k=3):
            self.entered[name] ^= {item}
            with self.maybe_pausing():
                self.page.locator(f'[type=checkbox][name={name}][value="{item}"]').click()

    def click_flag(self) -> None:
        name = self.random.choice(list(FLAGS))
        self.entered[name] = not self.entered[name]
        with self.maybe_pausing():
            self.field(name).click()

    def select(self) -> None:
        name = self.random.choice(["concurrency", "preset", "where"])
        with self.maybe_pausing():
            if name == "concurrency":
                self.entered[name] = self.random.choice(CONCURRENCY)
                self.field(name).select_option(self.entered[name])
            elif name == "preset":
                label, self.entered["schedule"] = self.random.choice(list(PRESETS.items()))
                self.field(name).select_option(label=label)
            else:
                self.entered |= {"where": self.random.choice([ALL, ONE, "nas"]), "tags": {}}
                self.field(name).select_option(label=self.entered["where"])

    def switch(self) -> None:
        self.press("Edit in the form" if self.is_in_yaml else "Edit as YAML")
        self.is_in_yaml = not self.is_in_yaml
        self.unfold()
        assert self.shown() == self.entered

    def edit_yaml(self) -> None:
        name = self.random.choice(["env", "metadata", "owner", "command"])
        self.entered[name] = self.random_map() if name in MAPS else self.random.choice(TEXTS[name])
        job = yaml.safe_load(self.field("yaml").input_value())
        job.pop(name, None)
        with self.maybe_pausing():
            self.field("yaml").fill(text := "# edited\n" + yaml.safe_dump(job))
        self.type("yaml", text + yaml.safe_dump({name: self.entered[name]}).rstrip())

    def step(self) -> None:
        in_form = [self.edit_text, self.edit_map, self.edit_map, self.click_picks, self.click_flag, self.select]
        self.random.choice([*([self.edit_yaml] if self.is_in_yaml else in_form), self.switch])()

    def press(self, button: str) -> None:
        with self.page.expect_navigation():
            self.page.get_by_role("button", name=button, exact=True).click()

    def shown(self) -> Values:
        """What the user sees on the side that is being edited."""
        if self.is_in_yaml:
            return values_of(yaml.safe_load(self.field("yaml").input_value()))
        inputs: dict[str, list[str]] = self.page.evaluate(
            """() => Object.fromEntries([...Map.groupBy(
              document.querySelectorAll('.editor [name]:not([type=hidden], [type=checkbox]:not(:checked))'),
              field => field.name)].map(([name, fields]) => [name, fields.map(field => field.value)]))"""
        )
        return {
            **{name: inputs[name][0] for name in (*TEXTS, "concurrency")},
            **{name: dict(entry.split("=") for entry in inputs[name][0].split()) for name in MAPS},
            **{name: set(inputs.get(name, ())) for name in PICKS},
            **{name: name in inputs for name in FLAGS},
            "where": self.field("where").locator(":checked").inner_text().partition(" with ")[0],
        }


@pytest.fixture
def cluster() -> DemoCluster:
    """The demo's machines, with the parents and secrets of PICKS."""
    with ThreadPoolExecutor(1) as pool:
        cluster = pool.submit(DemoCluster, PLANS[:0]).result()
    for name in PICKS["parent_jobs"]:
        cluster.add_job(name)
    for name in PICKS["secrets"]:
        cluster.resources["secret", name] = Resource("secret", name, "")
    return cluster


@pytest.mark.parametrize("seed", range(FIRST, FIRST + SEEDS))
def test_the_stored_job_is_what_the_form_showed(chromium: Browser, cluster: DemoCluster, seed: int) -> None:
    """An even seed creates a job, and an odd one edits a job."""
    job: Values = {"schedule": "@hourly", "command": "date"}
    with served(cluster) as url, signed_in(chromium, url, timezone_id="UTC") as page:
        page.set_default_timeout(WAIT_MS)
        if seed % 2:
            job |= {"env": {"TARGET": "srv", "DAYS": "3"}, "tags": {"ZONE": "a.b"}, "secrets": {"KEY": "variable"}}
            cluster.add_job("walk", **job)
        page.goto("/ui/jobs/walk/edit" if seed % 2 else "/ui/new")
        walk = Walk(page, seed, job)
        if not seed % 2:
            walk.field("where").select_option(label=ALL)
            for name, text in {"name": "walk", **job}.items():
                walk.field(name).fill(text)
        for _ in range(STEPS):
            walk.step()
        shown = walk.shown()
        walk.press("Save" if seed % 2 else "Create job")
        assert page.url.partition("?")[0] == f"{url}/ui/jobs/walk", page.locator(".wrong").all_inner_texts()
        assert values_of(page.request.get("/v1/jobs/walk").json()) == shown == walk.entered
