"""Keeps the first answers to calls that may be repeated. They are a part of the committed state, so they outlive a
leader.

Their times are those of the entries, in cluster time. So every agent with the log forgets the same answers with the
same entry.
"""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from meshcron.core.catalog.state.notice_queues import receivers_of
from meshcron.core.catalog.state.state import State
from meshcron.domain.commands import JobResponse, StopResponse
from meshcron.domain.model import SECOND_US, Member, Resource, Token
from meshcron.domain.notices import ENCRYPTED_SINCE, masked
from meshcron.formats.entries import Once
from meshcron.formats.rows import CallRow, Drop, Row

REPEAT_US = 600 * SECOND_US
"""How long a repeated call gets the first answer (10 min)."""

CALLS_MAX = 4096
"""How many answers are kept. In a storm of writes the oldest go before their time."""

CALLS_BYTES_MAX = 8 * 1024 * 1024
"""How many bytes of answers are kept. Most have 1-2 KB; one about a job of 64 KiB is as large as the job."""

_KINDS: dict[str, type] = {
    "job": JobResponse,
    "stop": StopResponse,
    "paused": bool,
    "member": Member,
    "token": Token,
    "resource": Resource,
}

_encoder = msgspec.json.Encoder()


def first_answer(state: State, once: Once) -> CallRow | None:
    """The answer that this call got within REPEAT_US, None where it is a new one."""
    row = state.calls.get(once.key)
    return None if row is None or once.cluster_us - row.cluster_us > REPEAT_US else row


def outcome_of(row: CallRow) -> object:
    """The answer itself, as the call got it."""
    return msgspec.json.decode(row.answer, type=_KINDS[row.kind])


def keep_answer(state: State, once: Once, index: int, outcome: object) -> list[Row]:
    """Remember what the entry at `index` was answered with; errors and calls to decide again stored nothing."""
    kind = next((name for name, one in _KINDS.items() if isinstance(outcome, one)), "")
    if not kind:
        return []
    rows = forget_answers(state, once.cluster_us)
    if once.key in state.calls:
        state.remove_call(once.key)  # an old one: the new one takes its place at the end of the order
    row = CallRow(once.key, index, once.cluster_us, kind, _encoder.encode(outcome).decode())
    row = _without_credentials(state, row)
    state.add_call(row)
    rows.append(row)
    while len(state.calls) > CALLS_MAX or state.call_bytes > CALLS_BYTES_MAX:
        rows += _drop_oldest(state)
    return rows


def mask_answers(state: State) -> list[Row]:
    """Remove the credentials of receivers from the answers that were kept under an earlier protocol."""
    changed = [new for old in state.calls.values() if (new := _without_credentials(state, old)) != old]
    for row in changed:
        state.call_bytes += len(row.answer) - len(state.calls[row.key].answer)
        state.calls[row.key] = row
    return [*changed]


def _without_credentials(state: State, row: CallRow) -> CallRow:
    """A repeated call still gets the same response, because no response shows credentials."""
    if row.kind != "resource" or state.protocol < ENCRYPTED_SINCE:
        return row
    resource = msgspec.json.decode(row.answer, type=Resource)
    receiver = receivers_of([resource]).get(resource.name)
    if receiver is None or not receiver.is_plain:
        return row
    resource = replace(resource, body=_encoder.encode(masked(receiver)).decode())
    return replace(row, answer=_encoder.encode(resource).decode())


def forget_answers(state: State, cluster_us: int) -> list[Row]:
    """Forget the answers that nobody gets any more at this instant."""
    dropped: list[Row] = []
    while state.calls and cluster_us - next(iter(state.calls.values())).cluster_us > REPEAT_US:
        dropped += _drop_oldest(state)
    return dropped


def _drop_oldest(state: State) -> list[Row]:
    key = next(iter(state.calls))
    state.remove_call(key)
    return [Drop("calls", (key,))]
