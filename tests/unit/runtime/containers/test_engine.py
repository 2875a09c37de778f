"""Listing the running containers of Docker and Podman, and matching them by name."""

import time

import pytest

from meshcron.runtime.containers.engine import SERVICE_LABEL, Listing, matching, names_of, running
from tests.fake_engine import compose_labels, fake_engine, health


@pytest.fixture
def programs(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    return tmp_path


def test_containers_of_docker_and_podman_are_listed_without_duplicates(programs):
    """Both engines report the container `db` with the same ID. That happens when the `docker` command is a wrapper for
    Podman."""
    fake_engine(programs / "docker", {"web": None, "db": {"a": "b"}})
    fake_engine(programs / "podman", {"db": {"a": "b"}})
    found = running()
    assert [(one.engine, one.name, one.labels) for one in found.containers] == [
        (f"{programs}/podman", "db", {"a": "b"}),
        (f"{programs}/docker", "web", {}),
    ]
    assert found.errors == []


def test_podman_containers_are_still_listed_if_docker_fails(programs):
    fake_engine(programs / "docker", {}, error="WARNING: no swap\nCannot connect to the Docker daemon\n")
    fake_engine(programs / "podman", {"db": {}})
    found = running()
    assert [one.name for one in found.containers] == ["db"]
    assert found.errors == ["docker cannot list containers: Cannot connect to the Docker daemon"]


def test_a_machine_without_an_engine_reports_an_error(programs):
    assert running() == Listing([], ["neither docker nor podman is in the PATH"])


def test_a_name_that_matches_both_a_container_and_a_compose_service_selects_the_container(programs):
    services = {"a-db-1": "db", "a-web-1": "web", "b-web-1": "web", "db": "other"}
    fake_engine(programs / "docker", {name: {SERVICE_LABEL: service} for name, service in services.items()})
    containers = running().containers
    found = {name: [one.name for one in matching(containers, name)] for name in ("db", "web", "other", "we")}
    assert found == {"db": ["db"], "web": ["a-web-1", "b-web-1"], "other": ["db"], "we": []}


def test_a_compose_service_is_listed_with_and_without_the_name_of_its_project(programs):
    containers = {
        "shop-db-1": compose_labels("shop", "db"),
        "blog-db-1": compose_labels("blog", "db"),
        "shop-db-run-1f": compose_labels("shop", "db", one_off=True),
        "shop-tool-run-2e": compose_labels("shop", "tool", one_off=True),
    }
    fake_engine(programs / "docker", containers)
    assert names_of(running()) == {
        "db": ["blog-db-1", "shop-db-1"],
        "blog/db": ["blog-db-1"],
        "blog-db-1": ["blog-db-1"],
        "shop/db": ["shop-db-1"],
        "shop-db-1": ["shop-db-1"],
    }


@pytest.mark.parametrize(
    ("uptime_seconds", "expected"),
    [
        (86_400, ["new", "old-podman", "slightly-ahead"]),
        (60, ["far-ahead", "new", "no-time", "old", "old-podman", "slightly-ahead"]),
    ],
)
def test_a_container_is_starting_until_its_health_check_has_a_result_or_it_is_five_minutes_old(
    programs, monkeypatch, uptime_seconds, expected
):
    """Just after a boot, no container is old. Its start time may come from a clock that has been corrected since."""
    monkeypatch.setattr(time, "clock_gettime", lambda _clock: uptime_seconds)
    details = {
        "new": health("starting", 100),
        "old-podman": health("starting", key="Healthcheck"),
        "old": health("starting", 301),
        "slightly-ahead": health("starting", -100),
        "far-ahead": health("starting", -7200),
        "no-time": {"state": {"Health": {"Status": "starting"}}},
        "healthy": health("healthy"),
        "unhealthy": health("unhealthy"),
        "no-check-on-podman": health(""),
        "no-check-on-docker": {},
    }
    fake_engine(programs / "docker", dict.fromkeys(details), details=details)
    containers = running().containers
    assert [one.name for one in containers] == sorted(details)
    assert [one.name for one in containers if one.is_starting] == expected
