"""How `doctor` shows the agent's advice on jobs."""

from types import SimpleNamespace

import pytest

from meshcron.api.jobs.advice import advice_json
from meshcron.cli.base.failures import NOT_ALLOWED, Failure
from meshcron.cli.doctor import containers
from meshcron.domain.model import Job
from meshcron.service.advice.containers import flaws
from tests.unit.formats.test_containers import machine

JOBS = [{"name": "dump", "container": "db"}]


def test_doctor_reports_that_it_lacks_permission_to_list_containers():
    def refuse(_):
        raise Failure("needs the role editor", NOT_ALLOWED)

    findings = containers.check_containers(SimpleNamespace(get=refuse), JOBS)
    assert list(findings) == [("jobs", "not_checked", "cannot list the containers: needs the role editor", "")]


@pytest.mark.parametrize(("path", "warnings"), [("/snap/bin/docker", 1), ("/usr/bin/docker", 0), (None, 0)])
def test_doctor_warns_if_docker_is_installed_as_a_snap(monkeypatch, path, warnings):
    monkeypatch.setattr(containers.shutil, "which", lambda _: path)
    findings = containers.check_containers(SimpleNamespace(get=lambda _: []), JOBS)
    assert ["is a snap" in one.message for one in findings] == [True] * warnings


def test_a_stopped_container_is_one_warning_for_all_its_jobs():
    """Two jobs that use the same stopped container share a warning. A job with another container gets a
    separate one."""
    nas, advice = [machine("nas", {})], []
    for name, container in (("db", "db"), ("vacuum", "db"), ("flush", "cache")):
        job = Job(name=name, schedule="@daily", command="x", container=container)
        advice += [advice_json(job, one, "command") for one in flaws(job, nas, nas)]
    findings = containers.check_containers(SimpleNamespace(get=lambda _: advice), JOBS)
    assert [(one.message, one.remedy) for one in findings] == [
        (
            'runs of "db", "vacuum" will wait for container db (not running on nas)',
            "start the container, or meshcron set JOB --container NAME",
        ),
        (
            'runs of "flush" will wait for container cache (not running on nas)',
            "start the container, or meshcron set flush --container NAME",
        ),
    ]
