"""The rows that protocol 13 adds, as they are stored. The samples of its release will have them in whole logs."""

from __future__ import annotations

import msgspec
import pytest

from meshcron.core.catalog.state.notice_queues import Head
from meshcron.core.catalog.state.sign_outs import TokenSignOuts
from meshcron.core.members.newer_data import NewerDataRow
from meshcron.core.members.successor import SuccessorRow
from meshcron.domain.backups import LastBackup, last_backup
from meshcron.domain.model import HOST_TAG, Job, Resource, Token
from meshcron.domain.standalone import Holder
from meshcron.formats.continuity import Beginning, Continuity, Gap, Rival, StoredContinuity
from meshcron.formats.entries import SignOut, TakenOver
from meshcron.formats.ledger_messages import Origin
from meshcron.formats.pending import Excused, Progress
from meshcron.formats.pending_rows import row_of, value_of
from meshcron.formats.rows import PendingRow, TokenRow
from meshcron.service.crontab_lines import LineMark
from meshcron.store.shapes import SHAPES

PENDING = {
    '["progress|3-0-60",3,"progress","3-0-60",0,"",0,7,""]': (
        (
            '{"uid":3,"active_us":7,"last":null,"has_failed":false,"node_ids":[],"reported":"success","has_gap":true,'
            '"reported_whole":"held"}'
        ),
        Progress(uid=3, run_id="3-0-60", active_us=7, reported="success", has_gap=True, reported_whole="held"),
    ),
    '["excused|3-0-60|ab",3,"excused","3-0-60",0,"",0,0,"ab"]': (
        '{"uid":3,"run_id":"3-0-60","node_id":"ab","attempts":[1,2],"lost_id":"cd"}',
        Excused(3, "3-0-60", "ab", (1, 2), "cd"),
    ),
}

META = {
    '[{"ab":7},5]': TokenSignOuts({"ab": 7}, until_wall_us=5),
    '{"receiver":"ops","given_up":22,"dropped_us":9}': Head(receiver="ops", given_up=22, dropped_us=9),
    '{"uid":3,"member":2,"node_id":"ab","name":"web","stage":"leaving","since_wall_us":5,"first_wall_us":8,'
    '"has_stopped":true}': Holder(3, 2, "ab", "web", "leaving", 5, first_wall_us=8, has_stopped=True),
}


@pytest.mark.parametrize("columns", PENDING, ids=["progress", "excused"])
def test_a_pending_row_is_read_and_written_as_it_is_stored(columns):
    text, value = PENDING[columns]
    row = PendingRow(*msgspec.json.decode(columns), text)
    assert (value_of(row), row_of(value)) == (value, row)


@pytest.mark.parametrize("text", META, ids=["sign-outs", "notification queue", "holder"])
def test_a_meta_row_is_read_and_written_as_it_is_stored(text):
    value = META[text]
    assert (msgspec.json.decode(text, type=type(value)), msgspec.json.encode(value).decode()) == (value, text)


TAKEOVER = {
    '{"voter_id":"ab","node_id":"cd","generation":1,"roster_index":7,"wall_us":5,"has_yielded":true}': SuccessorRow(
        "ab", "cd", 1, 7, 5, has_yielded=True
    ),
    '{"node_id":"cd","generation":1,"voter":"web","until_wall_us":5,"step":"claimed","notified":["ops"],'
    '"adopted_generation":2}': NewerDataRow(
        node_id="cd",
        generation=1,
        voter="web",
        until_wall_us=5,
        step="claimed",
        notified=("ops",),
        adopted_generation=2,
    ),
    '{"node_id":"cd","generation":1,"roster_index":7,"is_takeover":true}': Origin("cd", 1, 7, is_takeover=True),
    '{"node_id":"cd","generation":1,"roster_index":7,"adopted_index":9}': Origin("cd", 1, 7, adopted_index=9),
    '{"type":"taken_over","cluster_us":5,"voter":"web","replica":"db"}': TakenOver(5, "web", "db"),
}


@pytest.mark.parametrize("text", TAKEOVER, ids=["successor", "newer data", "origin", "adoption", "entry"])
def test_the_records_of_a_takeover_are_read_and_written_as_they_are_stored(text):
    value = TAKEOVER[text]
    assert (msgspec.json.decode(text, type=type(value)), msgspec.json.encode(value).decode()) == (value, text)


def test_a_sign_out_is_read_and_written_as_it_is_logged():
    text, entry = '{"type":"sign_out","token_sha256":"ab","id":"cd","signed_in_wall_us":7}', SignOut("ab", "cd", 7)
    assert (msgspec.json.decode(text, type=SignOut), msgspec.json.encode(entry).decode()) == (entry, text)


def test_the_continuity_record_is_read_and_written_as_it_is_stored():
    text = '[[[[1,2,3]],[4,5,6],[[true,7,8,"10.0.0.9"]]],10,11]'
    rival = Rival(is_unclear=True, found_wall_us=7, generation=8, host="10.0.0.9")
    gap = Gap(from_cluster_us=1, until_cluster_us=2, offset_us=3)
    beginning = Beginning(generation=4, cluster_us=5, data_cluster_us=6)
    value = StoredContinuity(Continuity((gap,), beginning, (rival,)), led_cluster_us=10, offset_us=11)
    assert (msgspec.json.decode(text, type=StoredContinuity), msgspec.json.encode(value).decode()) == (value, text)


def test_the_record_of_the_backups_is_read_and_written_as_it_is_stored():
    stored = Resource("backup", "last", '{"taken_wall_us":9,"earlier_wall_us":[5,7]}')
    assert (last_backup([stored]), LastBackup(9, (5, 7)).as_resource()) == (LastBackup(9, (5, 7)), stored)


def test_the_mark_of_a_crontab_line_with_passwords_is_computed_as_it_is_stored():
    env = {"PGUSER": "app", "PGPASSWORD": "efgh"}
    job = Job(name="a", schedule="0 3 * * *", command="TOKEN=abcd dump", env=env, tags={HOST_TAG: "db1"})
    assert str(LineMark.of(job)) == "69abf2b62f12.873eb1c7b643@db1"


def test_a_user_token_is_read_and_written_as_it_is_stored():
    row = TokenRow(Token(id="ab", name="anna", role="local", sha256="cd", created_wall_us=5, user="anna"))
    values = ("ab", "anna", "local", "cd user anna", 5, 0, "")
    assert (SHAPES[TokenRow].rows([values]), SHAPES[TokenRow].values(row)) == ([row], values)
