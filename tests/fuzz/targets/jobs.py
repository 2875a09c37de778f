"""Targets for jobs as requests and as files, and for the advice on their commands."""

from __future__ import annotations

import json
from typing import Any

import msgspec

from meshcron.cli.files import job_files
from meshcron.core.schedule import blackouts, schedule
from meshcron.core.schedule.job_schedule import job_schedule
from meshcron.domain.model import Job
from meshcron.errors import MeshcronError
from meshcron.service.advice import exit_codes
from meshcron.service.schema import bodies, forms, views
from meshcron.service.schema.job_files import compact
from meshcron.text import yaml_text, yaml_writer
from tests.fuzz.target import NOW_US, Target, json_seeds, text_of, text_seeds
from tests.fuzz.targets.job_samples import COMMANDS, JOBS, PROCESS_JOB, SCHEDULED_JOB
from tests.fuzz.targets.times import check_ticks
from tests.unit.service.advice.reviewed import member, review

COMMAND_SETTINGS = [{}, {"warning_exit_codes": [1, 24]}, {"shell": False}, {"container": "db"}]
"""The settings that change the advice on a command."""

PIPED_FROM_CONTAINER = {"container": "db", "tags": {"meshcron.host": "web1"}}


def accepted_job(request_body: bytes) -> Job | None:
    """The job in the body of a request, or None if the API refuses it."""
    try:
        job = forms.job_form(bodies.parse_object(request_body))
        schedule.check_fires(job_schedule(job, NOW_US), NOW_US)
        for window in job.blackout:
            blackouts.read_window(window)
    except MeshcronError as error:
        str(error).encode()  # the response is UTF-8
        return None
    return job


def is_accepted(body: dict[str, Any]) -> bool:
    return accepted_job(json.dumps(body, default=str).encode()) is not None


def check_job_request(data: bytes) -> bool:
    job = accepted_job(data)
    if job is None:
        return False
    assert msgspec.json.decode(msgspec.json.encode(job), type=Job) == job, "the log changes the job"

    shown = bodies.parse_object(views.encode(views.definition(job)))
    assert forms.job_form(shown, job) == job, "GET and PUT change the job"

    exported = json.loads(views.encode(compact(job)))
    assert compact(forms.job_form(exported)) == compact(job), "export and apply change the job"
    [(read_back, _)] = yaml_text.read(yaml_writer.write(exported))
    assert read_back == exported, "YAML changes the job"

    parsed = job_schedule(job, NOW_US)
    check_ticks(parsed, max(NOW_US, job.starts_at_wall_us))
    blackouts.blackout_end(job.blackout, parsed.timezone, NOW_US)
    _give_advice(job)
    return True


def _give_advice(job: Job) -> None:
    reviewer = review([member("web1", sleeps=True, tags={"role": "web"})], hints=True)
    reviewer._service.schedules.has_already_run = lambda _: False
    reviewer._service.cluster.cluster_wall_us = lambda: NOW_US
    for advice in reviewer.of_write(job):
        advice.message(job.name, "command")


def check_job_file(data: bytes) -> bool:
    """Read the input in each format."""
    has_valid_job = False
    for name in ("jobs.yaml", "jobs.json", "jobs.toml"):
        try:
            jobs = job_files.parse(name, data)
        except job_files.FileError:
            continue
        for job in jobs:
            assert job.place("env.A").startswith(name)
            has_valid_job |= is_accepted(job.body)
    return has_valid_job


def check_advice(data: bytes) -> bool:
    command = text_of(data)
    body = {"name": "a", "schedule": "0 3 * * 1", "command": command, "timeout": "1h"}
    variants = [body | settings for settings in COMMAND_SETTINGS]
    variants.append(body | PIPED_FROM_CONTAINER | {"pipe_to": command})
    jobs = [job for variant in variants if (job := accepted_job(json.dumps(variant).encode()))]
    if not jobs:
        return False
    for job in jobs:
        _give_advice(job)
    for recognize in (exit_codes.guarded, exit_codes.busy_lock, exit_codes.ends_with_filter, exit_codes.keeps_alive):
        recognize(command)
    exit_codes.as_first_weekday(body["schedule"], command)
    return True


YAML_WITH_ANCHOR = """\
x-defaults: &defaults
  retries: 2
  tags: {role: web}
jobs:
  a:
    <<: *defaults
    schedule: '0 3 * * *'
    command: |
      echo a # b
    nice: 7
"""

YAML_DOCUMENTS = """\
- name: a
  schedule: "@daily"
  command: echo # x
  env: {A: "\\u00e4", B: !!str 1}
  retries: 2
  retry_delay: 10s
  retry_backoff: 1.5
---
name: b
shell: true
owner: ~
"""

YAML_WITH_TAGS = """\
name: a
schedule: '@daily'
command: >-
  a
  b
nice: !!int 3
disabled: !!bool true
expires_at: 2030-01-01
"""

TOML_LIST = '''\
[[jobs]]
name = "a"
schedule = "@daily"
command = """x"""
starts_at = 2030-01-01T00:00:00Z
[jobs.env]
A = "1"
'''

TOML_TABLE = """\
[jobs."a-b"]
schedule = "@daily"
command = "x"
retries = 1
"""

JSON_LIST = json.dumps([SCHEDULED_JOB, PROCESS_JOB], indent=1)

TARGETS = {
    "job_requests": Target(
        check_job_request,
        json_seeds(JOBS),
        [
            "service.schema.bodies",
            "service.schema.forms",
            "service.schema.fields",
            "service.schema.job_json",
            "service.schema.job_files",
            "service.schema.http_jobs",
            "core.schedule.job_schedule",
            "core.schedule.blackouts",
            "core.schedule.blacked_out",
        ],
        is_json=True,
    ),
    "job_files": Target(
        check_job_file,
        text_seeds([YAML_WITH_ANCHOR, YAML_DOCUMENTS, YAML_WITH_TAGS, TOML_LIST, TOML_TABLE, JSON_LIST]),
        ["cli.files.job_files", "text.yaml_text", "text.toml_text"],
    ),
    "advice": Target(
        check_advice,
        text_seeds(COMMANDS),
        [
            "service.advice.commands",
            "service.advice.exit_codes",
            "service.advice.engine_exec",
            "service.advice.warning_codes",
            "service.advice.crontab",
            "service.advice.operators",
            "service.advice.remedies",
        ],
    ),
}
