"""The samples of version 0.10.0 contain what protocol 13 added, and the current build reads it."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import datetime

import msgspec
import pytest
from msgspec.structs import fields

from meshcron.core.catalog.state import notice_queues, sign_outs
from meshcron.core.catalog.state.state import State
from meshcron.core.joining.removal import Removal
from meshcron.core.lineage import Lineage
from meshcron.core.members.newer_data import NewerDataRow
from meshcron.core.members.successor import SuccessorRow
from meshcron.daemon.own_certificate import OwnCertificate
from meshcron.domain.backups import last_backup
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import HOST_TAG, Job
from meshcron.domain.standalone import Holder
from meshcron.errors import InvalidRequest, StartRefused
from meshcron.files import CA_FILE, TLS_FILE
from meshcron.formats import entries
from meshcron.formats.api_constants import CRONTAB_LINE
from meshcron.formats.continuity import Continuity, StoredContinuity
from meshcron.formats.ledger_messages import Origin
from meshcron.formats.messages import Definition
from meshcron.formats.pending import Excused, Progress
from meshcron.formats.pending_rows import row_of, value_of
from meshcron.runtime.certificates import ServedCertificates
from meshcron.runtime.processes.directories import ExecutionDirectories
from meshcron.runtime.processes.former_users import FormerUsers
from meshcron.runtime.processes.kept_outputs import KeptOutputs
from meshcron.runtime.processes.output import OUTPUT_BYTES_MIN
from meshcron.runtime.recovery import choice, marker
from meshcron.service.crontab_lines import LineMark
from tests.netns.network import enter
from tests.released.replay import recorded_logs
from tests.released.sample import (
    CRONTAB,
    FLAGS,
    USER,
    assert_page_is_trusted,
    decoded,
    load,
    logs_of,
    meta_rows_of,
    pending_rows,
    sample_of,
    served_certificate,
    set_fields,
    values_in,
)
from tests.released.upgraded import stopped_agents

SAMPLE = sample_of("0.10.0", 13)
LOGS = logs_of(SAMPLE)


@pytest.fixture(scope="module")
def unpacked(tmp_path_factory):
    directory = tmp_path_factory.mktemp("sample")
    SAMPLE.unpack_data(directory)
    return directory


@pytest.fixture(scope="module")
def voter_state(unpacked):
    return State.load(load(unpacked / "data"))


@pytest.fixture(scope="module")
def local_rows(unpacked):
    return json.loads((unpacked / "takeover" / "local-rows.json").read_bytes())


def read_whole(texts, kind):
    """Decode stored values, and assert that each is written again as it was stored."""
    values = [msgspec.json.decode(text, type=kind) for text in texts]
    assert [msgspec.json.encode(value).decode() for value in values] == texts
    return values


def state_after(log):
    """Read the rows that the release has written for a log."""
    *_, disk = recorded_logs("0.10.0")[log].disks()
    return State.load(disk.load())


def names_set(values):
    return {name for _, name in set_fields(values)}


def all_names(kind):
    return {field.name for field in fields(kind)}


def test_the_new_entry_kinds_and_fields_are_in_the_logs():
    logged = decoded(step for name in ("agents", "takeover", "adoption") for step in LOGS[name])
    tokens = [entry.token for entry in logged if isinstance(entry, entries.TokenPut)]
    assert {type(entry) for entry in logged} >= {entries.SignOut, entries.TakenOver}
    assert (entries.Recovered, "adopted_index") in set_fields(logged)
    assert [token.user for token in tokens if token.user] == [USER]


@pytest.mark.parametrize(
    ("log", "kind", "names"),
    [("excused_loss", Excused, all_names(Excused)), ("skipped_server", Progress, {"has_gap", "reported_whole"})],
)
def test_the_new_fields_of_pending_rows_keep_their_encoding(log, kind, names):
    rows = [row for row in pending_rows(LOGS[log]) if isinstance(value_of(row), kind)]
    values = [value_of(row) for row in rows]
    assert [row_of(value) for value in values] == rows
    assert names_set(values) >= names


@pytest.mark.parametrize(
    ("log", "prefix", "kind", "names"),
    [
        ("agents", sign_outs.KEY, sign_outs.TokenSignOuts, {"listed"}),
        ("dropped_notices", notice_queues.QUEUE, notice_queues.Head, {"given_up", "dropped_us"}),
        ("leaving_holder", "holder ", Holder, {"first_wall_us", "has_stopped"}),
        ("takeover", "origin", Origin, {"is_takeover"}),
        ("adoption", "origin", Origin, {"adopted_index"}),
    ],
    ids=["sign-outs", "notification queue", "holder", "takeover", "adoption"],
)
def test_the_new_fields_of_meta_rows_keep_their_encoding(log, prefix, kind, names):
    texts = [text for key, text in meta_rows_of(LOGS[log]) if key.startswith(prefix)]
    assert names_set(read_whole(texts, kind)) >= names


def test_a_worker_has_the_first_tick_of_a_standalone_job_with_jitter(unpacked, voter_state):
    rows = [(row.key, row.value) for row in load(unpacked / "worker").standalone]
    [held] = (given for given in values_in(rows, "job", Definition) if given.job.name == "held")
    assert held.first_wall_us == voter_state.named("held").next_wall_us


def test_the_rows_of_a_takeover_keep_their_encoding(local_rows):
    newer = read_whole(local_rows["newer data"], NewerDataRow)
    assert {row.step for row in newer} == {"kept", "claimed", "taking_over"}
    assert names_set(newer) == all_names(NewerDataRow)
    assert names_set(read_whole(local_rows["successor"], SuccessorRow)) == all_names(SuccessorRow)


def test_the_continuity_record_keeps_its_encoding(local_rows, unpacked):
    records = read_whole([*local_rows["continuity"], load(unpacked / "data").meta["continuity"]], StoredContinuity)
    assert names_set(records) == all_names(StoredContinuity)
    assert names_set([record.shared for record in records]) == all_names(Continuity)


def test_the_marks_of_a_lineage_and_of_a_removal_are_read(local_rows):
    meta = {key: texts[0] for key, texts in local_rows.items()}
    assert (Lineage("other", meta).mark, Removal("node", meta).is_known) == ("12 node", True)


def test_a_renamed_machine_has_its_job_and_its_pause():
    state = state_after("renamed_machine")
    assert (state.named("pinned").job.tags, list(state.paused_parts)) == ({HOST_TAG: "nas"}, [f"{HOST_TAG}=nas"])


def test_the_user_of_a_token_is_read_from_the_database(voter_state):
    [token] = (token for token in voter_state.token_map.values() if token.user)
    assert (token.name, token.user, voter_state.named("owned").job.run_as_user) == ("personal", USER, USER)


def test_the_record_of_the_backups_has_the_earlier_one():
    resources = state_after("agents").resources.values()
    record = last_backup(resources)
    [earlier_wall_us] = record.earlier_wall_us
    assert earlier_wall_us < record.taken_wall_us
    assert record.as_resource().body in {resource.body for resource in resources}


def test_a_crontab_line_with_passwords_still_gets_its_stored_mark(voter_state):
    env = {"PGUSER": "app", "PGPASSWORD": "efgh"}
    line = Job(name="line", schedule="0 3 1 1 *", command="TOKEN=abcd dump", env=env, tags={HOST_TAG: "one"})
    assert voter_state.named("imported").job.metadata[CRONTAB_LINE] == str(LineMark.of(line))


def test_the_certificate_and_the_ca_of_release_0_10_0_stay_in_use(unpacked):
    files = [unpacked / "data" / name for name in (CA_FILE, TLS_FILE)]
    stored = [file.read_text() for file in files]
    now_us = int(datetime.fromisoformat(SAMPLE.restart_at).timestamp()) * SECOND_US
    OwnCertificate(unpacked / "data", ["127.0.0.1"], ServedCertificates(), lambda: now_us).load()
    assert [file.read_text() for file in files] == stored


def test_an_interrupted_adoption_keeps_its_index(unpacked):
    assert marker.adopted_index(unpacked / "takeover") == 42


def test_the_files_of_a_replica_that_keeps_newer_data_are_read(unpacked):
    with pytest.raises(StartRefused, match="two has newer data"):
        choice.choose(unpacked / "takeover" / "waiting", "recover")
    assert choice.is_offered(unpacked / "takeover" / "chosen")


def test_a_user_that_run_as_has_listed_is_remembered(unpacked):
    with pytest.raises(InvalidRequest, match="could read the cluster key"):
        FormerUsers(unpacked / "data" / "executions" / "run_as").check(USER)


def test_the_output_that_a_daemon_could_write_to_is_watched_again(unpacked):
    with closing(KeptOutputs(ExecutionDirectories(unpacked / "data" / "executions"), OUTPUT_BYTES_MIN)) as outputs:
        outputs.start()
        assert [outputs.read(execution_id, 0, 100)[0] for execution_id in outputs._inherited] == [b"started\n"]


@pytest.mark.named
def test_the_ca_the_user_token_the_sign_out_and_the_imported_line_work_in_an_agent(tmp_path):
    with stopped_agents(SAMPLE, tmp_path, "data") as [voter]:
        (voter.directory / TLS_FILE).unlink()
        voter.start(*FLAGS["data"], "--run-as", USER)
        voter.wait_until_ready()
        with ThreadPoolExecutor(1, initializer=enter, initargs=(voter.namespace,)) as in_namespace:
            assert in_namespace.submit(served_certificate).result() != SAMPLE.responses["certificate"]
            in_namespace.submit(assert_page_is_trusted, SAMPLE.responses["ca"]).result()

        user, browser = voter.client, voter.client
        user.token, browser.token = SAMPLE.responses["user_token"], None
        voter.call("POST", "/v1/unpause", {"tag": "meshcron.host=one"})
        assert [job["name"] for job in user("GET", "/v1/jobs").json] == ["owned"]
        assert user("POST", "/v1/jobs/owned/run?wait=20").status == 200
        assert [execution["output"] for execution in voter.executions("owned")] == [f"{USER}\n"]

        cookies = SAMPLE.responses["sessions"]
        statuses = {name: browser("GET", "/ui/jobs", headers={"Cookie": cookies[name]}).status for name in cookies}
        assert statuses == {"open": 200, "ended": 302}

        line = voter.call("POST", "/v1/import?dry_run=true", CRONTAB)["lines"][-1]
        assert (line["kind"], line["job"]["name"]) == ("same", "imported")
