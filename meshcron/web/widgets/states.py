"""Shows the state of a job or run as an icon, a word and a colour.

Green is success, blue is running, ochre is a warning, red needs attention, and grey did not run.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from types import MappingProxyType

from meshcron.domain.health import UNREPORTED
from meshcron.domain.results import FAILURES, warning_words
from meshcron.domain.run_marks import kind_of_run
from meshcron.domain.standalone import LocalJob
from meshcron.service.cluster_views import MemberView
from meshcron.service.health.holds import awaited_machines
from meshcron.service.timeline import DELAY_SHOWN_US, Part, RunSummary
from meshcron.web.widgets.markup import Markup, join, tag
from meshcron.web.widgets.text import Times

WORDS = MappingProxyType(
    {
        "ok": "OK",
        "success": "OK",
        "failed": "failed",
        "timeout": "timed out",
        "lost": "lost",
        "missed": "missed",
        "overdue": "overdue",
        "running": "running",
        "armed": "starting",
        "waiting": "waiting",
        "expected_wait": "waiting",
        "late": "late",
        "skipped": "skipped",
        "disabled": "disabled",
        "paused": "paused",
        "killed": "killed",
        "new": "not run yet",
        "offline": "machine offline",
        "asleep": "asleep",
        "no_report": "no report",
        UNREPORTED: "no report",
        "unrunnable": "cannot run",
    }
)
"""The label of each state. `offline` is a run that had started when its machine went offline. `asleep` is a
run that depends on a sleeping machine. `no_report` becomes UNREPORTED when the start deadline has passed."""

_TONES = MappingProxyType(
    {
        "waiting": "warn",
        "late": "warn",
        "offline": "warn",
        "no_report": "warn",
        "unrunnable": "act",
        "running": "run",
        "expected_wait": "off",
        "asleep": "off",
        "paused": "off",
        "armed": "off",
        "skipped": "off",
        "disabled": "off",
        "killed": "off",
        "new": "off",
    }
)

_SHAPES = MappingProxyType(
    {
        "act": Markup('<path d="M2.5 2.5l7 7m0-7l-7 7"/>'),
        "warn": Markup('<path d="M6 1.5v6M6 9.8v.7"/>'),
        "run": Markup('<path d="M3 1.8l7 4.2-7 4.2z"/>'),
        "off": Markup('<path d="M2 6h8"/>'),
        "ok": Markup('<path d="M2 6.5l2.8 2.8L10 3"/>'),
    }
)
"""Each colour has its own shape, so that colour is never the only signal."""


def tone(state: str, *, resolved: bool = False) -> str:
    """The CSS class that gives a state its colour. `resolved`: the problem no longer needs attention."""
    if state in FAILURES or state in {"missed", "overdue", UNREPORTED}:
        return "warn" if resolved else "act"
    return _TONES.get(state, "ok")


def mark(state: str, *, resolved: bool = False) -> Markup:
    """The icon of a state."""
    kind = tone(state, resolved=resolved)
    size = {"viewBox": "0 0 12 12", "width": 12, "height": 12}
    return tag("svg", _SHAPES[kind], class_=f"mark {kind}", aria_hidden="true", **size)


def status(state: str, *, resolved: bool = False, word: str = "", warning_code: int | None = None) -> Markup:
    """The icon and the word for a state, and the warning of a success. `word` replaces the usual one."""
    word = word or WORDS.get(state, state)
    shown = tag("span", join(mark(state, resolved=resolved), word), class_=f"status {tone(state, resolved=resolved)}")
    warning = warning_words(warning_code)
    return join(shown, " ", tag("small", warning, class_="warning")) if warning else shown


def run_status(run: RunSummary, offline: Mapping[str, MemberView]) -> Markup:
    """The `status` of a run. `offline` has the offline machines by their node ids."""
    return status(of_run(run.status, run.parts, offline), resolved=run.resolved, warning_code=run.warning_code)


def as_of(run: RunSummary, times: Times) -> Markup:
    """For a list of runs: whether a run is a backfill or custom, and the time for which it was requested."""
    words = f"{kind_of_run(run.run_id)} {times.as_of(run.as_of_us) if run.as_of_us else ''}".strip()
    return tag("small", words, class_="as-of") if words else Markup()


def late_start(run: RunSummary, times: Times) -> Markup:
    """For a list of runs by their scheduled times: when a run started, if that was much later."""
    if run.started_us - run.due_us <= DELAY_SHOWN_US:
        return Markup()
    return tag("small", f"started {times.recent(run.started_us)}", class_="as-of")


def plain(state: str, warning_code: int | None) -> str:
    """The words of `status` as text, for a tooltip or a screen reader."""
    return f"{WORDS.get(state, state)} {warning_words(warning_code)}".rstrip()


def local_status(job: LocalJob) -> Markup:
    """The `status` of a standalone job on this machine."""
    if job.running or not job.last:
        return status("running" if job.running else "new")
    code = job.last.exit_code
    return status(job.last.status, warning_code=code if job.last.reason == warning_words(code) else None)


def failure_words(state: str, *, is_monitor: bool) -> str:
    """What happened to a run that did not succeed, for a sentence."""
    return {"timeout": "timed out", "lost": "was not reported" if is_monitor else "was lost"}.get(state, "failed")


def of_run(result: str, parts: Iterable[Part], offline: Mapping[str, MemberView]) -> str:
    """The state to show for a run. `offline` has the offline machines by their node ids.

    A run is `offline` if it is running only on those, and `asleep` if it depends only on sleeping ones.
    """
    if result not in {"running", "waiting"} or not offline:
        return result
    deciding = [part for part in parts if part.status == result]
    asleep = {member.name for member in offline.values() if member.is_asleep}
    if all(part.agent in asleep or asleep.issuperset(awaited_machines(part.why)) for part in deciding):
        return "asleep"
    is_stalled = result == "running" and all(part.node_id in offline for part in deciding)
    return "offline" if is_stalled else result
