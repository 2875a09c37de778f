"""Pauses and resumes a job, the machines with a tag, or the whole cluster."""

from __future__ import annotations

from msgspec.structs import replace

from meshcron.domain.commands import SetPaused
from meshcron.domain.crontab_link import is_paused_by_crontab, link_of, take_over_command, with_link
from meshcron.domain.model import Job, Link
from meshcron.errors import Conflict
from meshcron.service.actions.jobs import Precondition, display_name, edit_job
from meshcron.service.actions.refusals import refuse_unused_tag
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
    """Pauses a job until `until_us`; 0 resumes it. Raises UnknownJob, and Conflict.

    A job that its crontab has paused is resumed without its line.
    """
    stored, kept = service.job(name).job, None
    if not until_us and is_paused_by_crontab(stored) and (link := link_of(stored)):
        if stored.disabled:
            raise Conflict("name", f"{name!r} is disabled, because its crontab line was deleted", "enable it first")
        await _check_no_new_line(service, name, link)
        kept = replace(link, names=(), is_required=False)

    def change(job: Job) -> Job:
        return replace(with_link(job, kept) if kept and link_of(job) == link else job, paused_until=until_us)

    await edit_job(service, caller, name, change, precondition=precondition, key=key)


async def _check_no_new_line(service: Service, name: str, link: Link) -> None:
    if not any(link.is_on(member.name, member.node_id) for member in service.cluster.member_views()):
        return
    if (active := await service.active_lines(link)) is None:
        raise Conflict("name", f"cannot read the crontab of {name!r} on {link.machine}", "try again when it is online")
    if link.line in active or active.difference(link.others):
        why = f"the crontab of {name!r} has a new active line, so cron may do the same work"
        raise Conflict(
            "name", why, f"delete that line, or on {link.machine}: {take_over_command(link.user, link.file)}"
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
    """Pauses scheduled runs on the machines with `tag`, or everywhere. `until_us` 0 = until they are resumed.

    Raises InvalidRequest.
    """
    if tag:
        refuse_unused_tag(service, tag)
    command = SetPaused(True, caller.actor, until_us, tag, display_name(service, caller), allow_new_jobs, drain)
    await service.write(bool, command, key)


async def resume_schedules(service: Service, caller: Caller, *, tag: str = "", key: str = "") -> None:
    """Ends the pause of the machines with `tag`, or that of the whole cluster. Raises InvalidRequest."""
    if tag and tag not in service.catalog.paused_parts and key not in service.catalog.calls:
        refuse_unused_tag(service, tag)  # a pause can outlast its machines, and a repeated request its pause
    await service.write(bool, SetPaused(False, caller.actor, 0, tag, "", False), key)
