"""Applies an action to the jobs that are selected on the Jobs page, and counts what it has changed."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import chain

from meshcron.domain.crontab_link import is_paused_by_crontab
from meshcron.errors import Conflict, MeshcronError
from meshcron.service.actions.deletion import check_deletion, children_first
from meshcron.service.actions.jobs import delete_job, set_disabled
from meshcron.service.actions.pauses import pause_job
from meshcron.service.actions.runs import run_job
from meshcron.web import confirmations
from meshcron.web.page import Page

ACTIONS = frozenset({"run", "pause", "resume", "enable", "disable", "delete"})


async def apply_to_jobs(page: Page, action: str, names: Sequence[str], until_us: int) -> list[str]:
    """Returns the jobs that the action has changed. `until_us` is the end of a pause.

    Raises Conflict, which names the jobs for which it failed. It still applies to the others.
    """
    service, changed, failed = page.context.service, list[str](), list[str]()
    ordered: Iterable[str] = names
    if action == "delete":
        check_deletion(service, names)
        ordered = chain.from_iterable(children_first(service, names))
    for name in ordered:
        try:
            if _has_effect(page, action, name, until_us):
                await _apply(page, action, name, until_us)
                changed.append(name)
        except MeshcronError as error:
            failed.append(f"{name}: {error}")
    if failed:
        raise Conflict(
            "pick", f"{confirmations.VERBS[action]} {len(changed)} of {len(names)} jobs. {'; '.join(failed)}"
        )
    return changed


def _has_effect(page: Page, action: str, name: str, until_us: int) -> bool:
    """Raises UnknownJob."""
    job = page.context.service.job(name).job
    effects = {
        "pause": job.paused_until != until_us,
        "resume": job.paused_until > page.context.wall_clock_us() and not is_paused_by_crontab(job),  # only by its name
        "enable": job.disabled,
        "disable": not job.disabled,
    }
    return effects.get(action, True)


async def _apply(page: Page, action: str, name: str, until_us: int) -> None:
    service, caller = page.context.service, page.caller
    match action:
        case "run":
            await run_job(service, caller, name)
        case "pause" | "resume":
            await pause_job(service, caller, name, until_us)
        case "enable" | "disable":
            await set_disabled(service, caller, name, disabled=action == "disable")
        case "delete":
            await delete_job(service, caller, name)
