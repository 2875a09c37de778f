"""Explains the exception on which an agent stops: which job it concerns, and what the user can do."""

from __future__ import annotations

from collections.abc import Iterator
from traceback import walk_tb
from types import FrameType

from msgspec import Struct

from meshcron.core.agent import Agent
from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.standalone.holds import Hold
from meshcron.domain.model import Job
from meshcron.domain.suspensions import Suspect, definition_fingerprint
from meshcron.errors import error_words
from meshcron.formats.messages import Definition

LOCAL_MODULES = ("meshcron.core.standalone.standalone", "meshcron.core.runner.runner")
"""The modules through which an agent starts the standalone jobs of its own machine."""

STUCK_ADVICE = (
    "Every start stops here, because a log entry is never skipped. Try: install a version of meshcron without this "
    'error, or restore a backup. The manual, whose path is in "meshcron --help", has the steps under "log messages"'
)


class Crash(Struct, frozen=True):
    """What is known about an exception that stops the agent."""

    message: str
    suspect: Suspect | None
    """The job to stop if the crash is repeated; None if there is none, or if that would not help."""


def explain_crash(error: Exception, agent: Agent) -> Crash:
    """Describe an exception from the core, or from one of its effects."""
    what = f"{type(error).__name__}: {' '.join(str(error).split())}"
    suspect = _find_suspect(error, agent)
    subject = f' in the job "{suspect.name}"' if suspect else ""
    message = f"internal error{subject}: {what}; the agent exits, jobs keep running"
    if agent.applying is None:
        return Crash(message, suspect)
    return Crash(f"{message}. It cannot apply the log entry {agent.applying.index}. {STUCK_ADVICE}", None)


def _find_suspect(error: Exception, agent: Agent) -> Suspect | None:
    """Return the job that the failed calls got as an argument. This is the only reader of a traceback.

    The outermost call decides. If the work for a child job fails on its parent, only stopping the child ends the
    crashes. Local variables do not count, because they may be left from an earlier job.
    """
    frames = [frame for frame, _ in walk_tb(error.__traceback__)]
    is_in_local_module = any(frame.f_globals.get("__name__") in LOCAL_MODULES for frame in frames)
    for name, argument in _arguments(frames):
        if job := _job_of(name, argument, agent):
            return Suspect(
                name=job.job.name,
                uid=job.uid,
                revision=job.revision,
                fingerprint=definition_fingerprint(job.job),
                cause=error_words(error),
                is_local=is_in_local_module and job.job.standalone,
            )
    return None


def _arguments(frames: list[FrameType]) -> Iterator[tuple[str, object]]:
    for frame in frames:
        code = frame.f_code
        for name in code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]:
            yield name, frame.f_locals.get(name)


def _job_of(name: str, argument: object, agent: Agent) -> JobState | Definition | None:
    """Return the job that an argument is, identifies or belongs to, as an execution or a waiting run does."""
    if isinstance(argument, JobState | Definition):
        return argument
    if isinstance(argument, Hold):
        return argument.definition
    if isinstance(argument, Job):
        return agent.state.named(argument.name)
    uid = argument if name == "uid" else getattr(argument, "uid", None)
    if not isinstance(uid, int):
        return None
    hold = agent.standalone.holds.get(uid)
    return agent.state.jobs.get(uid) or (hold.definition if hold else None)
