"""The name that is stored for a job's container."""

import pytest

from meshcron.formats.containers import MachineContainers, stored_name, usable_names, why_waiting
from meshcron.runtime.containers import engine
from tests.fake_engine import compose_labels


def machine(name, containers):
    listed = [engine.Container("docker", one, one, 1, labels) for one, labels in containers.items()]
    return MachineContainers(name, engine.names_of(engine.Listing(listed, [])))


NAS = machine(
    "nas",
    {
        "shop-db-1": compose_labels("shop", "db"),
        "shop-web-1": compose_labels("shop", "web"),
        "shop-web-2": compose_labels("shop", "web"),
        "wiki-app-1": {engine.SERVICE_LABEL: "app"},
        "odd-cache-1": compose_labels("an odd project", "cache"),
        "plain": {},
    },
)


@pytest.mark.parametrize(
    ("typed", "stored"),
    [
        ("db", "shop/db"),
        ("shop-db-1", "shop/db"),
        ("shop/db", "shop/db"),
        ("shop-web-2", "shop-web-2"),
        ("app", "wiki-app-1"),
        ("cache", "odd-cache-1"),
        ("plain", "plain"),
        ("web", "web"),
        ("missing", "missing"),
    ],
)
def test_a_container_name_from_the_user_is_normalized_before_it_is_stored(typed, stored):
    """A user may type any of a container's names. The job stores one standard form: `PROJECT/SERVICE` of Docker
    Compose, or the container's own name."""
    assert stored_name(typed, [NAS]) == stored


def test_a_container_name_is_not_normalized_if_the_result_would_match_two_machines():
    other = machine("pi", {"postgres": compose_labels("shop", "db"), "wiki-app-1": {}})
    assert [stored_name(typed, [NAS, other]) for typed in ("postgres", "app")] == ["postgres", "app"]


def test_each_container_is_offered_under_exactly_one_name():
    offered = ["odd-cache-1", "plain", "shop-web-1", "shop-web-2", "shop/db", "wiki-app-1"]
    assert usable_names(NAS) == [stored_name(name, [NAS]) for name in offered] == offered


def test_container_names_are_computed_in_linear_time():
    """Computing the names of 500 containers must read the labels of each container only a few times."""

    class Labels(dict):
        reads = 0

        def get(self, *args):
            Labels.reads += 1
            return super().get(*args)

    found = machine("nas", {f"p{n}-db-1": Labels(compose_labels(f"p{n}", "db")) for n in range(500)})
    assert (len(found.names), Labels.reads < 10 * 500) == (1001, True)


@pytest.mark.parametrize(
    ("name", "proposal"),
    [
        ("old/db", "; if its project was renamed, use shop/db"),
        ("old/web", ""),  # shop/web has two containers
        ("old/cache", ""),  # the name of its project is invalid
        ("blog/db", ""),  # blog has a running container
        ("old", ""),
    ],
)
def test_the_waiting_reason_proposes_the_service_in_another_project_if_its_own_is_gone(name, proposal):
    machines = [NAS, machine("pi", {"blog-app-1": compose_labels("blog", "app")})]
    assert why_waiting(name, machines) == f"not running on nas, pi{proposal}"
