"""What a build can read and write of the log, and how it refuses the rest."""

from __future__ import annotations

import msgspec
import pytest
from msgspec.structs import replace

from meshcron.config import KEYS
from meshcron.domain.model import Job, Resource
from meshcron.errors import NewerProtocol
from meshcron.formats import entries
from meshcron.formats.entries import CHAIN_START, JobPut, Noop, Pause, ProtocolVersion, chain
from meshcron.formats.protocol import FIRST, PROTOCOL_SCHEMA, ProtocolSchema, protocol_of
from meshcron.formats.rows import BallotRow, Loaded, LogRow, MarkRow
from tests.next_build import NEXT, Remark, SignedNoop


def disk(body: bytes = b"", **meta: str) -> Loaded:
    """What an earlier session left: scalars, and an entry 1."""
    log = [LogRow(1, 1, chain(CHAIN_START, 1, 1, body), body)] if body else []
    return Loaded(
        ballot=BallotRow(0, ""),
        log=log,
        meta=meta,
        jobs=[],
        job_states=[],
        open_executions=[],
        owed=[],
        calls=[],
        members=[],
        tokens=[],
        seen=[],
        specs=[],
        mark=MarkRow(0, 0, 0),
    )


def test_both_builds_read_what_both_know() -> None:
    """The same bytes, the same entry; the new field is empty where nobody wrote it."""
    for entry in (Noop(1, 2, 3), Pause(paused=True, wall_us=1), ProtocolVersion(PROTOCOL_SCHEMA.protocol)):
        body = entries.encode(entry)
        assert PROTOCOL_SCHEMA.decode(body) == entry
        assert NEXT.needs(NEXT.decode(body)) == FIRST


@pytest.mark.parametrize(
    ("body", "says"),
    [
        (msgspec.json.encode(Remark("hello")), r"cannot read \(.*'remark'.*\): upgrade meshcron on this machine"),
        (
            msgspec.json.encode(ProtocolVersion(NEXT.protocol)),
            (
                f"speaks protocol {NEXT.protocol}, this agent only {PROTOCOL_SCHEMA.protocol}: "
                "upgrade meshcron on this machine"
            ),
        ),
        (b"no entry at all", r"cannot read \(.*\): upgrade"),
        (b'{"type":"noop"}', r"cannot read \(.*cluster_us.*\): upgrade"),
    ],
)
def test_what_is_not_known_is_refused_by_name(body: bytes, says: str) -> None:
    """In one line that names the remedy: met in the log of a leader, or on the own disk at start."""
    with pytest.raises(NewerProtocol, match=says) as met:
        PROTOCOL_SCHEMA.decode(body)
    assert "\n" not in str(met.value)
    with pytest.raises(NewerProtocol, match=says):
        PROTOCOL_SCHEMA.refuse_newer_disk(disk(body))


def test_a_catalog_of_a_later_protocol_is_refused() -> None:
    """Also where the log behind it is cut. Applied entries are not read again."""
    with pytest.raises(NewerProtocol, match=f"protocol {NEXT.protocol}"):
        PROTOCOL_SCHEMA.refuse_newer_disk(disk(protocol=str(NEXT.protocol)))
    NEXT.refuse_newer_disk(disk(protocol=str(NEXT.protocol)))
    PROTOCOL_SCHEMA.refuse_newer_disk(disk(b"whatever", applied="1 1 0"))
    assert protocol_of({}) == FIRST


def test_kinds_and_fields_say_which_protocol_they_need() -> None:
    """A new field counts where it is used."""
    assert NEXT.needs(SignedNoop(1, 2, 3)) == FIRST
    assert NEXT.needs(SignedNoop(1, 2, 3, "me")) == NEXT.protocol
    assert NEXT.needs(Remark("hello")) == NEXT.protocol  # type: ignore[arg-type] # not in this build's union


def test_nobody_chooses_a_protocol_by_configuration() -> None:
    """It is a property of the build."""
    assert not [name for name in KEYS if "protocol" in name]


def test_a_field_of_a_job_needs_its_protocol_where_it_is_used() -> None:
    """A job is a part of its entry. The default of a field says what a job without the field says."""
    later = ProtocolSchema(2, entries.decode, fields={Job: {"retries": 2}})
    put = JobPut(
        job=Job(name="a", schedule="@daily"),
        seen_revision=0,
        seen_cursor_wall_us=0,
        wall_us=1,
        cursor_wall_us=1,
        next_wall_us=2,
    )
    assert later.needs(put) == FIRST
    assert later.needs(replace(put, job=replace(put.job, retries=3))) == 2
    assert later.needs(replace(put, job=replace(put.job, schedule="@daily; 0 12 * * *"))) == 5


@pytest.mark.parametrize(
    ("more", "protocol"),
    [
        ("", 3),
        (', "on": ["failure", "long"]', 3),
        (', "on": ["machine_down"]', 4),
        (', "on": ["failure", "machine_up"]', 4),
        (', "on": ["no_quorum"]', 4),
        (', "on": ["no_quorum", "clock"]', 5),
        (', "format": "slack"', 4),
        (', "ca": "PEM"', 4),
        (', "headers": [["A", "b"]]', 4),
    ],
)
def test_a_field_of_a_receiver_needs_its_protocol_where_it_is_used(more: str, protocol: int) -> None:
    """An older leader would ignore the field, and send something else."""
    body = f'{{"kind": "webhook", "to": "https://example.org/"{more}}}'
    assert PROTOCOL_SCHEMA.needs(entries.ResourcePut(Resource("receiver", "chat", body))) == protocol
