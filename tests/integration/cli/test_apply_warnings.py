"""What `meshcron apply` says about likely mistakes, against the real API."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.integration.cli.test_real_api import Cli, api, cli, data  # noqa: F401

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
    run("", "--prune", "--yes")


@pytest.mark.parametrize(
    ("text", "line", "lost"),
    [
        ("command: ./notify --channel #ops\n", 3, "#ops"),
        ("command: grüße\n  --to #ops now\n", 4, "#ops now"),
        ("command: x\nenv:\n  COLOR: #ff0000\n", 5, "#ff0000"),
        ("command: x\ndisplayname: Report  #2\n", 4, "#2"),
    ],
)
def test_a_value_that_a_comment_cuts(apply: Apply, text: str, line: int, lost: str) -> None:
    [warning] = apply(HEAD + text, "--dry-run")
    assert warning.startswith(f"f.yaml:{line}: {lost!r} is a comment")


def test_real_comments_get_no_warning(apply: Apply) -> None:
    text = "#top\ncommand: echo a#b # why\nowner: 'a #b' #c\nretries: 3 #few\n"
    text += "env: #ours\n  A: b\npayload: |\n  a #b\n#end\n"
    assert apply(HEAD + text) == []
