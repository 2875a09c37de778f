"""`add`, `edit`, `apply` and the web form give the same advice, on a real agent that is a laptop."""

from __future__ import annotations

import html
import json
import re
import shlex

import pytest
import requests
from click.testing import CliRunner

from meshcron.cli.root import root
from tests.fake_engine import fake_engine
from tests.integration.agent.commands import cli
from tests.integration.agent.real_agent import READY_SECONDS, RealAgent, meshcron
from tests.unit.web.job_form import fields
from tests.users import OTHER_USER

ON = "--on laptop"
HERE = {"tags": {"meshcron.host": "laptop"}}

JOBS = {
    "(the default start deadline)": (ON, HERE | {"schedule": "0 3 * * *"}),
    "is a crontab escape": ("", {"command": r"date +\%F"}),
    "only the last command of a pipe": ("", {"command": "pg_dumpall | gzip >all.gz"}),
    "is a URL, not a program": ("", {"command": "https://example.org/cron.php"}),
    "Type=oneshot": ("", {"command": "systemctl start backup"}),
    "stops only docker exec": ("--timeout 1h", {"command": "docker exec db pg_dumpall", "timeout": "1h"}),
    "CRON_TZ has no special meaning": ("--env CRON_TZ=UTC", {"env": {"CRON_TZ": "UTC"}}),
    "no agent has the name labtop": ("--on labtop", {"tags": {"meshcron.host": "labtop"}}),
    "no machine is named nas": ("--needs nas", {"needs": ["nas"]}),
    "will wait for container db": (f"{ON} --container db", HERE | {"container": "db"}),
    "a lock on $0 has no effect": ("", {"command": '#!/bin/sh\nflock -n "$0" true'}),
    "retries need the leader": (
        "--standalone --retries 3",
        {"schedule": "0 0 1 1 *", "standalone": True, "retries": 3},
    ),
    "cannot exclude machines": ("--tag role!=db", {"tags": {"role!": "db"}}),
    "set -e ends": ("--warning-code 24", {"command": "set -e; rsync a b; prune", "warning_exit_codes": [24]}),
    "needs run_as": (f"--user {OTHER_USER}", {"run_as_user": OTHER_USER}),
}
"""Maps a phrase of each warning or hint to the options of `add` and the job fields that cause it."""


@pytest.fixture(scope="module")
def laptop(tmp_path_factory):
    directory = tmp_path_factory.mktemp("advice")
    fake_engine(directory / "docker", {})
    agent = RealAgent(directory / "data", "--name", "laptop", "--sometimes-offline")
    agent.start(PATH=str(directory))
    yield agent
    agent.stop()


@pytest.fixture(scope="module")
def browser(laptop):
    with requests.Session() as session:
        session.trust_env = False
        session.headers.update({"Accept": "text/html", "Origin": laptop.url})
        page = session.get(f"{laptop.url}/ui/login", timeout=READY_SECONDS)
        key = re.search(r'name="form_key" value="(\w+)"', page.text)[1]
        session.post(page.url, {"form_key": key, "token": laptop.token}, timeout=READY_SECONDS).raise_for_status()
        yield session


def submit(browser, laptop, job, **more):
    url = f"{laptop.url}/ui/new"
    form = fields(browser.get(url, timeout=READY_SECONDS).text) | {"editing": "yaml", "yaml": json.dumps(job)} | more
    page = browser.post(url, form | ({} if "tags" in job else {"on": "all"}), timeout=READY_SECONDS)
    page.raise_for_status()
    return page.text


def without_remedy(text):
    return text.partition(". Try: ")[0].removesuffix(".")


@pytest.mark.parametrize("phrase", JOBS)
def test_all_ways_to_save_a_job_give_the_same_warnings(laptop, browser, tmp_path, monkeypatch, phrase):
    options, job = JOBS[phrase]
    name = f"job{list(JOBS).index(phrase)}"
    job, there = {"name": name, "schedule": "@manually", "command": "true"} | job, ("--data-dir", laptop.directory)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("EDITOR", "sed -i 1d")
    (tmp_path / "f.json").write_text(json.dumps(job))

    def printed(*args, prefix=""):
        result = CliRunner().invoke(root, [args[0], *map(str, there), *args[1:]])
        assert result.exit_code == 0, result.output
        lines = [one for one in result.stderr.splitlines() if not re.match("the command is|  |Nothing was", one)]
        assert not (prefix and any("meshcron set" in one for one in lines))
        return [
            (one.startswith("warning: "), without_remedy(re.sub(f"^(warning: )?{prefix}", "", one))) for one in lines
        ]

    added = printed("add", name, job["schedule"], *shlex.split(options), "--", job["command"])
    assert any(phrase in text for _, text in added)
    assert printed("edit", name) == added
    cli("rm", name, *there)
    for more in (["--dry-run"], []):
        assert printed("apply", "f.json", *more, prefix=rf"f.json(:\d+)?: {name}: ") == added
    cli("rm", name, *there)
    page = submit(browser, laptop, job)
    shown = re.findall(r'<span data-advice="(\w+)">(.*?)</span>', page)
    assert [(level != "hint", html.unescape(text)) for level, text in shown] == added
    assert "meshcron set" not in page


def test_the_save_and_run_button_of_the_job_form_also_shows_the_warnings_about_the_job(laptop, browser):
    page = submit(browser, laptop, {"name": "now", "schedule": "@manually", "command": r"date +\%T"}, do="run")
    assert "is a crontab escape" in page


def test_a_request_repeated_with_its_idempotency_key_gets_the_same_warnings(laptop):
    job = {"name": "again", "schedule": "@manually", "command": "a | b", "container": "db"}
    headers = {"Authorization": f"Bearer {laptop.token}", "Idempotency-Key": "once"}
    with requests.Session() as session:
        session.trust_env = False
        first, second = (session.post(f"{laptop.url}/v1/jobs", json=job, headers=headers).json() for _ in range(2))
    assert first == second
    assert [one.partition(",")[0] for one in first["warnings"]] == ["if a fails"]


def test_doctor_gives_the_same_job_advice_as_add(laptop):
    laptop.add("lost", "true", "@daily", container="gone")
    output = " ".join(meshcron("doctor", "--data-dir", laptop.directory).stdout.split())
    assert 'runs of "lost" will wait for container gone' in output
    assert "meshcron set lost --start-deadline 24h" in output


def test_the_job_form_lists_secrets_but_not_their_encryption_key(laptop, browser):
    laptop.call("PUT", "/v1/secrets/TOKEN", {"value": "secret"})
    page = browser.get(f"{laptop.url}/ui/new", timeout=READY_SECONDS).text
    assert ('value="TOKEN"' in page, ".key-" in page) == (True, False)
