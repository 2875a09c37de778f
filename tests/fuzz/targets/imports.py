"""Targets for the jobs of other schedulers: cron, Dkron and Ofelia."""

from __future__ import annotations

import asyncio
import json
import shlex
from functools import cache
from types import SimpleNamespace

import msgspec

from meshcron.cli.files import import_dkron
from meshcron.cli.files.apply import parents_first
from meshcron.core.schedule import schedule
from meshcron.domain.model import Job
from meshcron.errors import MeshcronError
from meshcron.service.actions.crontab_import import ImportPlan
from meshcron.service.admin.resources import Dependencies
from meshcron.service.admin.secrets import Secrets
from meshcron.service.schema import bodies, fields
from meshcron.text import dkron, dkron_command, ofelia
from tests.fuzz.target import NOW_US, Target, json_seeds, text_of, text_seeds
from tests.fuzz.targets.job_samples import COMMANDS, DKRON_SHELL_JOB, HTTP_JOB
from tests.fuzz.targets.jobs import is_accepted
from tests.unit.api.api_fake import FakeCluster


@cache
def _job_cache() -> SimpleNamespace:
    """What an import needs of the JobCache of an empty cluster."""

    def words(job: Job) -> str:
        return schedule.parse(job.schedule, timezone=job.timezone, crontab_days=job.crontab_days).describe()

    def check_zone(text: str, timezone: str, name: str, count: int) -> None:
        schedule.parse(text, timezone=timezone)

    service = FakeCluster().service()
    service.schedules.explain = check_zone  # the fake accepts unknown zones
    return SimpleNamespace(service=service, words=words)


def _secrets() -> Secrets:
    """The cluster has no secrets, and a plan stores none, so this needs neither keys nor a clock."""
    checks = {"variable": fields.variable}
    service = _job_cache().service
    return Secrets(Dependencies(service=service, keyring=None, job_cache=None, wall_clock_us=None, name_checks=checks))


def check_crontab_request(data: bytes) -> bool:
    try:
        plan = ImportPlan(_job_cache(), _secrets(), bodies.parse_object(data), "agent1", NOW_US)
    except MeshcronError:
        return False
    lines = asyncio.run(plan.lines())
    for line in lines:
        msgspec.json.encode([line.body, line.remarks])
    return any(line.body for line in lines)


def check_dkron_job(data: bytes) -> bool:
    try:
        job = json.loads(text_of(data))
    except ValueError, RecursionError:
        return False
    if not isinstance(job, dict) or not isinstance(job.get("name"), str):  # the command refuses such a file
        return False
    body, _ = dkron.with_dkrons_arguments(import_dkron._from_dkron(job, "UTC"))
    parents_first({job["name"]: body})
    if not is_accepted(body):
        return False
    list(import_dkron._differences(body, [{"Tags": {}, "facts": {}}]))
    return True


def check_dkron_command(data: bytes) -> bool:
    command = text_of(data)
    arguments, dropped = dkron_command.split(command)
    assert command.endswith(dropped)
    assert dkron_command.split(shlex.join(arguments)).arguments == arguments, "quoting changes the arguments"
    assert dkron_command.escape_literals(command).replace("\\", "") == command.replace("\\", "")
    job, _ = dkron.with_dkrons_arguments({"command": command, "shell": False})
    if arguments:
        assert shlex.split(job["command"]) == arguments, "meshcron would run other arguments than Dkron"
    return True


def check_ofelia_labels(data: bytes) -> bool:
    try:
        labels = msgspec.json.decode(data, type=dict[str, str])
    except UnicodeDecodeError, msgspec.MsgspecError:
        return False
    has_valid_job = False
    for job in ofelia.labelled_jobs("db", labels):
        try:
            body = ofelia.job_body(job, "root")
        except ValueError as error:
            assert type(error) is ValueError, "the message is Python's"
            continue
        shlex.split(ofelia.command_line(body["command"]))
        has_valid_job |= is_accepted(body | {"name": job.name})
    return has_valid_job


CRONTABS = [
    "MAILTO=ops@example.org\nPATH='/bin'\n0 3 * * 1-5 root backup%in%put\n",
    "*/5 1-3,7 */2 jan-mar sun root x\nCRON_TZ=Europe/Berlin\n@daily root y\n",
    "@reboot root x\n#0 1 * * * root y\n@daily root z\n",
    "SHELL=/bin/bash\n0 0 * * * root y\nRANDOM_DELAY=5\n-0~30 2 1-7 * 7 -n root [ $(date +\\%u) = 1 ] && x\n",
    "0 3 * * * root flock -n /lock pg_dump | grep x\n",
]

CRONTAB_OPTIONS = [
    {"cron": "debian", "user": "", "take_over": True, "environment": {"LANG": "C"}},
    {"cron": "cronie", "user": "", "timezone": "Europe/Berlin"},
    {"cron": "busybox", "user": "root", "standalone": True},
]

DKRON_JOBS = [
    HTTP_JOB,
    DKRON_SHELL_JOB,
    {
        "name": "a",
        "schedule": "0 0 ~ * * *",
        "parent_job": "",
        "expires_at": "2030-01-01T00:00:00Z",
        "tags": {"dc": "dc1:1"},
        "processors": {"log": {}},
        "executor": "shell",
        "executor_config": {"command": "curl http://host.example/?a=1&b=2 2>&1"},
    },
    {"name": "b", "parent_job": "a", "command": 'echo $(date) "a\\tb"', "shell": False},
]

DKRON_COMMANDS = [*COMMANDS, "find . -exec rm {} ;", "curl http://host.example/?a=1&b=2;c=3", 'echo `a b` "x\\"" \'\'']

OFELIA_LABELS = [
    {
        "ofelia.enabled": "true",
        "ofelia.job-exec.a.schedule": "@every 5s",
        "ofelia.job-exec.a.command": command,
        "ofelia.job-exec.a.environment": '["A=1"]',
        "ofelia.job-exec.a.no-overlap": "true",
        "ofelia.job-exec.a.user": "default",
        "ofelia.job-exec.a.container": "db",
    }
    for command in ("sh -c 'a b' > x", 'a `b c` {"k": [1, (2)]} "d\\"" #x')
]

TARGETS = {
    "crontabs": Target(
        check_crontab_request,
        json_seeds({"crontab": crontab, **options} for crontab in CRONTABS for options in CRONTAB_OPTIONS),
        [
            "text.cron.crontab",
            "text.cron.crontab_schedules",
            "text.cron.crontab_shell",
            "text.cron.cron_environment",
            "service.actions.crontab_import",
            "service.actions.crontab_environment",
            "service.actions.crontab_exit_codes",
        ],
        is_json=True,
    ),
    "dkron_jobs": Target(
        check_dkron_job,
        json_seeds(DKRON_JOBS),
        ["text.dkron", "text.dkron_command", "cli.files.import_dkron"],
        is_json=True,
    ),
    "dkron_commands": Target(check_dkron_command, text_seeds(DKRON_COMMANDS), ["text.dkron_command"]),
    "ofelia_labels": Target(check_ofelia_labels, json_seeds(OFELIA_LABELS), ["text.ofelia"], is_json=True),
}
