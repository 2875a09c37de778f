"""What a build can read and write of the log, and how it refuses the rest."""

from __future__ import annotations

import msgspec
import pytest
from msgspec.structs import replace

from meshcron.config import KEYS
from meshcron.domain.model import Job, Token
from meshcron.errors import NewerProtocol
from meshcron.formats import entries
from meshcron.formats.entries import CHAIN_START, JobPut, Noop, Pause, ProtocolVersion, chain
from meshcron.formats.protocol import FIRST, PROTOCOL_SCHEMA, ProtocolSchema, protocol_of
from meshcron.formats.rows import BallotRow, Loaded, LogRow, MarkRow
from tests.next_build import NEXT, Remark, SignedNoop


def disk(body: bytes = b"", **meta: str) -> Loaded:
    """Return the stored state of an agent with this metadata and, if `body` is given, one log entry."""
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


def test_old_and_new_builds_both_decode_entries_of_the_older_protocol() -> None:
    """A newer build has added a field to a kind of log entry. Both builds can still decode an entry without that field,
    and the entry does not need the new protocol."""
    for entry in (Noop(1, 2, 3), Pause(paused=True, wall_us=1), ProtocolVersion(PROTOCOL_SCHEMA.protocol)):
        body = entries.encode(entry)
        assert PROTOCOL_SCHEMA.decode(body) == entry
        assert not NEXT.is_new(NEXT.decode(body))


@pytest.mark.parametrize(
    ("body", "error"),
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
def test_an_unreadable_entry_is_refused_with_an_upgrade_hint(body: bytes, error: str) -> None:
    """The error is one line that names the remedy, whether the entry comes from the leader or is on the agent's own
    disk at start."""
    with pytest.raises(NewerProtocol, match=error) as raised:
        PROTOCOL_SCHEMA.decode(body)
    assert "\n" not in str(raised.value)
    with pytest.raises(NewerProtocol, match=error):
        PROTOCOL_SCHEMA.refuse_newer_disk(disk(body))


def test_an_agent_refuses_a_stored_catalog_that_uses_a_newer_protocol() -> None:
    """The catalog on disk records which protocol it uses. An agent must check that number, because the log entry that
    raised the protocol may already have been deleted."""
    with pytest.raises(NewerProtocol, match=f"protocol {NEXT.protocol}"):
        PROTOCOL_SCHEMA.refuse_newer_disk(disk(protocol=str(NEXT.protocol)))
    NEXT.refuse_newer_disk(disk(protocol=str(NEXT.protocol)))
    PROTOCOL_SCHEMA.refuse_newer_disk(disk(b"whatever", applied="1 1 0"))
    assert protocol_of({}) == FIRST


def test_new_entry_kinds_and_fields_need_the_new_protocol() -> None:
    """A new field needs the new protocol only in an entry that sets it."""
    assert not NEXT.is_new(SignedNoop(1, 2, 3))
    assert NEXT.is_new(SignedNoop(1, 2, 3, "me"))
    assert NEXT.is_new(Remark("hello"))


def test_no_config_key_selects_the_protocol_version() -> None:
    """The protocol is a property of the build, so no configuration key selects it."""
    assert not [name for name in KEYS if "protocol" in name]


def test_a_new_job_field_requires_a_newer_protocol_only_if_it_is_set() -> None:
    """A log entry that contains a job requires the protocol of the job's fields. A field with its default value does
    not count."""
    later = ProtocolSchema(NEXT.protocol, entries.decode, new_fields={Job: ["retries"]})
    put = JobPut(
        job=Job(name="a", schedule="@daily"),
        seen_revision=0,
        seen_cursor_wall_us=0,
        wall_us=1,
        cursor_wall_us=1,
        next_wall_us=2,
    )
    assert not later.is_new(put)
    assert later.is_new(replace(put, job=replace(put.job, retries=3)))


def test_a_new_token_field_requires_a_newer_protocol_only_if_it_is_set() -> None:
    later = ProtocolSchema(NEXT.protocol, entries.decode, new_fields={Token: ["parent"]})
    token = Token(id="a", name="a", role="viewer", sha256="", created_wall_us=1)
    assert not later.is_new(entries.TokenPut(token))
    assert later.is_new(entries.TokenPut(replace(token, parent="b")))
