"""Records which jobs belong to users. Before protocol 14, that was derived from a job's fields and from the tokens."""

from __future__ import annotations

from meshcron.core.catalog.entry_context import EntryContext
from meshcron.core.catalog.revisions import revise
from meshcron.core.catalog.state.state import machine_tags
from meshcron.domain.constants import SOURCE
from meshcron.service.job_metadata import is_from_user, is_managed, source_of, with_source
from meshcron.service.ownership import is_owned_by_old_rule, machine_of


def mark(context: EntryContext) -> None:
    """Mark the jobs that an admin has given to a user, and unmark those that an admin has taken from one."""
    state = context.state
    users = {token.user for token in state.tokens() if token.user}
    agents = {(member.name, machine_tags(state, at)[1].get("meshcron.user")) for at, member in state.members.items()}
    for stored in [state.jobs[uid] for _, uid in sorted(state.uids.items())]:
        job = stored.job
        parents = (parent.job for name in job.parent_jobs if (parent := state.named(name)))
        if not is_owned_by_old_rule(job, parents, users):
            if "\n" in (job.metadata or {}).get(SOURCE, ""):  # the label of a user's file must not become an admin's
                revise(context, stored, with_source(job, "" if is_managed(job) else source_of(job)))
        elif not is_from_user(job) and (machine_of(job), job.run_as_user) not in agents:
            revise(context, stored, with_source(job, source_of(job), job.run_as_user))
