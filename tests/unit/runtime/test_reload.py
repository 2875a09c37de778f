"""On SIGHUP, tags apply at once, other changes need a restart, and an invalid configuration changes nothing."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from meshcron.config import Config
from meshcron.config_loader import Machine, load
from meshcron.errors import InvalidRequest, StartRefused
from meshcron.runtime.reload import Reload


@pytest.fixture
def logs() -> Iterator[list[Any]]:
    with capture_logs() as captured:
        yield captured


def config(directory: Path, **flags: object) -> Config:
    return load(flags, {}, [], Machine("one", directory))


def reloading(directory: Path, reread: Callable[[], Config]) -> tuple[Reload, list[dict[str, str]]]:
    """A Reload that was started with the tag role=web, and the list of tag updates that it sends to the core."""
    reload, updates = Reload(config(directory, tag=("role=web",)), reread), list[dict[str, str]]()
    reload.start(lambda applied: updates.append(dict(applied.tag)))
    return reload, updates


def test_new_tags_reach_the_core(tmp_path: Path, logs: list[Any]) -> None:
    """The reloaded tags are passed to the core and logged."""
    reload, updates = reloading(tmp_path, lambda: config(tmp_path, tag=("zone=a", "role=db")))
    reload.hang_up()
    assert updates == [{"zone": "a", "role": "db"}]
    assert [(line["log_level"], line["tags"]) for line in logs] == [("info", "role=db, zone=a")]
    assert "need_a_restart" not in logs[0]


def test_settings_that_need_a_restart_are_logged(tmp_path: Path, logs: list[Any]) -> None:
    """Every reload names the changed settings until the agent is restarted. The tags apply at once."""
    reload, updates = reloading(tmp_path, lambda: config(tmp_path, slots="5", log_level="debug"))
    for _ in range(2):
        reload.hang_up()
    assert updates == [{}, {}]
    assert [line["need_a_restart"] for line in logs] == ["slots, log_level"] * 2


@pytest.mark.parametrize("error", [InvalidRequest("tag", "is wrong"), StartRefused("meshcron.toml is not TOML")])
def test_an_invalid_configuration_changes_nothing(tmp_path: Path, logs: list[Any], error: Exception) -> None:
    """One warning gives the error."""

    def reread() -> Config:
        raise error

    reload, updates = reloading(tmp_path, reread)
    reload.hang_up()
    assert updates == []
    assert [(line["log_level"], line["why"]) for line in logs] == [("warning", str(error))]


def test_a_sighup_during_startup_is_applied_afterwards(tmp_path: Path) -> None:
    """The reload runs once, as soon as the core can receive it."""
    updates: list[dict[str, str]] = []
    reload = Reload(config(tmp_path), lambda: config(tmp_path, tag=("zone=a",)))
    reload.hang_up()
    reload.start(lambda applied: updates.append(dict(applied.tag)))
    assert updates == [{"zone": "a"}]


def test_the_configuration_is_not_reloaded_without_a_sighup(tmp_path: Path) -> None:
    _, updates = reloading(tmp_path, lambda: config(tmp_path, tag=("zone=a",)))
    assert updates == []


def test_the_agent_warns_about_each_configured_address_that_it_cannot_listen_on(tmp_path: Path) -> None:
    """Two configured addresses do not exist on the machine, and the port of a third is in use. Each causes a warning.
    When the port is free again, a reload of the configuration clears its warning."""
    failures = [StartRefused("the port is in use")]

    def share(_: Config) -> dict[str, str]:
        if failures:
            raise failures.pop()
        return {}

    absent = config(tmp_path, bind="2001:db8::1", ping_http="192.0.2.1:81", share_http="127.0.0.2:8443")
    reload = Reload(absent, lambda: absent)
    reload.start(lambda _: None)
    reload.start_sharing(share)
    assert {key: warning.message.partition(", which")[0] for key, warning in reload.warnings().items()} == {
        "bind": "waiting for the address 2001:db8::1 (bind)",
        "ping_http": "waiting for the address 192.0.2.1 (ping_http)",
        "share_http": "the page is not shared: the port is in use",
    }
    reload.hang_up()
    assert reload.warnings().keys() == {"bind", "ping_http"}
    assert reload.report()["absent"] == {key: str(warning) for key, warning in reload.warnings().items()}
