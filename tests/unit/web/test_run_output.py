"""Which lines a run's page shows of a long output, and where its live stream continues."""

from __future__ import annotations

import re

import pytest

from meshcron.domain.model import Status
from meshcron.web.pages.run import LONG_LINE_BYTES, OUTPUT_BYTES
from tests.unit.api.api_fake import FakeCluster
from tests.unit.web.conftest import Browser
from tests.unit.web.reading import page

BAR = "".join(f"\r{step:6} of 30000" for step in range(30_000))


def run_page(admin: Browser, cluster: FakeCluster, status: Status, output: bytes) -> str:
    cluster.add_job("a")
    run = cluster.add_execution("a", status, output_bytes=len(output) if status.final else 0)
    cluster.outputs[run.id] = output
    return page(admin, f"/ui/runs/{run.run_id}")


@pytest.mark.parametrize("status", [Status.RUNNING, Status.FAILED])
@pytest.mark.parametrize(
    ("output", "expected"),
    [
        pytest.param(f"{BAR} error", [" 29999 of 30000 error"], id="bar without a line end"),
        pytest.param(f"{BAR}\rerror\r\n", ["error"], id="bar with CRLF"),
        pytest.param(f"{BAR}\rerror\nclean-up\n", ["error", "clean-up"], id="bar and another line"),
        pytest.param("." * 300_000 + "error\n", ["." * (LONG_LINE_BYTES - 5) + "error"], id="dots"),
        pytest.param("█" * 100_000 + "\n", ["█" * (LONG_LINE_BYTES // 3)], id="cut within a character"),
        pytest.param(f"{'x' * 999}\n" * 300, ["x" * 999] * (OUTPUT_BYTES // 1000), id="a short cut line is dropped"),
    ],
)
def test_the_end_of_a_long_line_is_shown(
    admin: Browser, cluster: FakeCluster, status: Status, output: str, expected: list[str]
) -> None:
    html = run_page(admin, cluster, status, output.encode())
    assert re.findall("</a><span>(.*?)</span></li>", html) == expected
    assert '<p class="fine cut">' in html


@pytest.mark.parametrize(
    ("output", "offset", "is_open"),
    [(b"", 0, False), (b"one\n", 4, False), (b"one\ntw", 4, True), (b"one\n\xc3", 4, True), (b"\x1b[3", 0, True)],
)
def test_the_stream_begins_with_the_line_that_has_not_ended(
    admin: Browser, cluster: FakeCluster, output: bytes, offset: int, is_open: bool
) -> None:
    html = run_page(admin, cluster, Status.RUNNING, output)
    assert f'offset={offset}"{" data-open-line" if is_open else ""}>' in html
