"""Pauses and resumes a job, the machines with a tag, or the whole cluster."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.domain.commands import SetPaused
from meshcron.service.actions.jobs import Precondition, display_name, edit_job
from meshcron.service.caller import Caller
from meshcron.service.service import Service


async def pause_job(
    service: Service,
    caller: Caller,
    name: str,
    until_us: int,
    *,
    precondition: Precondition | None = None,
    key: str = "",
) -> None:
    """Pauses a job until `until_us`; 0 resumes it. Raises UnknownJob."""
    await edit_job(
        service, caller, name, lambda job: replace(job, paused_until=until_us), precondition=precondition, key=key
    )


async def pause_schedules(
    service: Service,
    caller: Caller,
    until_us: int,
    *,
    tag: str = "",
    allow_new_jobs: bool = True,
    drain: bool = False,
    key: str = "",
) -> None:
    """Pauses scheduled runs on the machines with `tag`, or everywhere. `until_us` 0 = until they are resumed."""
    command = SetPaused(True, caller.actor, until_us, tag, display_name(service, caller), allow_new_jobs, drain)
    await service.write(bool, command, key)


async def resume_schedules(service: Service, caller: Caller, *, tag: str = "", key: str = "") -> None:
    """Ends the pause of the machines with `tag`, or that of the whole cluster."""
    await service.write(bool, SetPaused(False, caller.actor, 0, tag, "", False), key)
