"""The warnings of `meshcron apply` about likely mistakes in a job file, tested against the real API."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.integration.cli.real_api import Cli, api, cli, data  # noqa: F401

Apply = Callable[..., list[str]]
HEAD = "name: a\nschedule: '@daily'\n"


@pytest.fixture
def apply(cli: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Apply]:  # noqa: F811
    """Applies a text as f.yaml, and returns the warnings."""
    monkeypatch.chdir(tmp_path)

    def run(text: str, *options: str) -> list[str]:
        Path("f.yaml").write_text(text)
        lines = cli("apply", "f.yaml", *options).stderr.splitlines()
        return [line.removeprefix("warning: ") for line in lines if line.startswith("warning: ")]

    yield run
    run("jobs: []", "--prune", "--yes")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("command: x\ntags:\n  role: wbe:2\n", "f.yaml:4: a: no agent has role=wbe, .*Try: tags: {role: .web:2.}"),
        ("command: x\nenv:\n  CRON_TZ: UTC\n", "f.yaml:5: a: CRON_TZ has no special meaning"),
        ("command: date +\\%F\n", "f.yaml:3: .*is a crontab escape"),
        ("executor_config:\n  command: x\n  debug: y\n", "f.yaml:3: a: executor_config.debug has no effect"),
    ],
)
def test_apply_gives_the_same_warnings_as_add(apply: Apply, text: str, expected: str) -> None:
    for options in (["--dry-run"], []):
        [warning] = apply(HEAD + text, *options)
        assert re.match(expected, warning), warning


def test_an_unchanged_job_gets_a_warning_only_if_it_cannot_run(apply: Apply) -> None:
    text = HEAD + "command: date +\\%F\ntags: {version: 2}\n"
    assert len(apply(text)) == 2
    [warning] = apply(text)
    assert "no agent has version=2" in warning


@pytest.mark.parametrize("text", ["", "# later\n", "jobs: []\n"])
def test_apply_refuses_a_file_without_jobs(cli: Cli, text: str) -> None:  # noqa: F811
    assert "so there is nothing to apply" in cli("apply", "-", typed=text, code=2).stderr


def test_apply_suggests_the_host_tag_if_a_job_with_the_pipe_to_field_names_no_machine(cli: Cli) -> None:  # noqa: F811
    text = HEAD + "command: x\ncontainer: db\npipe_to: gzip\n"
    assert "with the tag meshcron.host" in cli("apply", "-", typed=text, code=2).stderr


def test_changing_a_job_that_comes_from_a_file_warns_that_the_next_apply_resets_it(
    apply: Apply,
    cli: Cli,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A job was created by `meshcron apply`. `disable`, `set` and `edit` warn that the next `apply` will undo their
    change."""
    apply(HEAD + "command: x\n")
    monkeypatch.setenv("EDITOR", "sed -i s/daily/hourly/")
    for command in (("disable", "a"), ("set", "a", "--retries", "2"), ("edit", "a")):
        assert 'the next "meshcron apply" resets' in cli(*command).stderr
    # There is no warning for `pause`, which survives the next apply, or for a job that was not applied.
    assert "warning" not in cli("pause", "a").stderr + cli("toggle", "bench_job").stderr
