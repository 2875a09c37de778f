"""Removes each rule of the etcd ledger for election, replication and double starts. Its scenario must then fail."""

from __future__ import annotations

import re
from functools import partial

import pytest

from meshcron.core.catalog.cluster import Cluster as ClusterEntries
from meshcron.core.joining.handshake import Handshake
from meshcron.core.ledger.etcd import election as etcd_election
from meshcron.core.ledger.etcd.election import EtcdElection
from meshcron.core.ledger.etcd.ledger import CommittedReplication, EtcdLedger
from meshcron.core.ledger.etcd.writer import EtcdWriter
from tests.simulation import test_etcd as scenarios
from tests.simulation import test_etcd_members as members
from tests.simulation.etcd_client import Request
from tests.simulation.mutations import Mutation, failure_message, mutate

MUTATIONS = (
    Mutation(
        "a write compares the lease and the head",
        Request,
        "_write",
        "if etcd.keys.leader_lease == effect.lease and etcd.keys.version == effect.expected:",
        "if True:",
        scenarios.test_a_leader_whose_etcd_lease_was_revoked_writes_nothing,
        "20: the term of the head falls",
    ),
    Mutation(
        "a leader steps down when its lease may have expired",
        EtcdLedger,
        "enforce_lease",
        "if now_us >= writer.lease_until_us:",
        "if False:",
        scenarios.test_a_frozen_leader_steps_down_before_it_does_anything,
        "a leader writes after its lease",
    ),
    Mutation(
        "no head occurs twice",
        EtcdWriter,
        "flush",
        "head.sequence + 1",
        "head.sequence",
        scenarios.test_an_outdated_write_that_reaches_etcd_late_changes_nothing,
        "20: a head occurs twice",
    ),
    Mutation(
        "a repeated write recognizes its own head",
        Request,
        "_written",
        "if found != self._version:",
        "if found != self._version or self._attempts > 1 + bool(lease):",
        scenarios.test_a_write_whose_response_is_lost_is_committed_once,
        "a committed write is not confirmed",
    ),
    Mutation(
        "a term comes from the head",
        EtcdElection,
        "_acquire",
        "max(old.term, raft.term) + 1",
        "raft.term + 1",
        scenarios.test_an_agent_that_lost_its_data_does_not_reuse_an_election_term,
        "1: two leaders in term",
    ),
    Mutation(
        "only etcd commits",
        EtcdLedger,
        "on_write_persisted",
        "self._raft.on_write_persisted(n)",
        "self._raft.on_write_persisted(n); self._raft.commit_index = self._raft.durable_index",
        scenarios.test_an_entry_that_never_reached_etcd_is_never_committed,
        "4: entry .* is applied, but etcd never had it",
    ),
    Mutation(
        "a new leader reads the rest of the log",
        EtcdElection,
        "_commit",
        "for row in rows:",
        "for row in rows if raft.commit_index == 0 else ():",
        scenarios.test_a_new_leader_reads_an_entry_that_only_etcd_has,
        "18: no leader",
    ),
    Mutation(
        "a rejected write ends the term",
        EtcdWriter,
        "on_etcd_response",
        "return response",
        'return None if response.kind == "rejected" else response',
        partial(scenarios.test_armed_runs_start_while_etcd_accepts_no_writes, "quota"),
        "an agent leads although etcd takes no writes",
    ),
    Mutation(
        "a head that has lost entries is closed",
        etcd_election,
        "verify",
        "if known.position.is_beyond(head) or not _continues(head, rows, known):",
        "if False:",
        partial(
            scenarios.test_no_agent_leads_after_etcd_is_restored_from_a_backup_until_the_cluster_is_recovered,
            is_emptied=False,
        ),
        "1: an entry of another term is written",
    ),
    Mutation(
        "an empty prefix counts as restored",
        etcd_election,
        "verify",
        '"rolled_back" if ours.cluster else "unformed"',
        '"unformed"',
        partial(
            scenarios.test_no_agent_leads_after_etcd_is_restored_from_a_backup_until_the_cluster_is_recovered,
            is_emptied=True,
        ),
        "1: an entry of another term is written",
    ),
    Mutation(
        "heartbeats reveal a restore",
        EtcdElection,
        "on_heartbeat",
        "self._witnessed = self._witnessed.merged(position)",
        "pass",
        scenarios.test_an_outdated_agent_learns_from_heartbeats_that_etcd_was_restored_from_a_backup,
        "an agent leads on a restored etcd",
    ),
    Mutation(
        "only what was known before the read counts",
        EtcdElection,
        "_handle_read",
        "read.rows, self._expectation)",
        "read.rows, replace(self._expectation, position=self._witnessed))",
        scenarios.test_a_slow_read_is_not_mistaken_for_an_etcd_restore,
        "a healthy etcd is closed",
    ),
    Mutation(
        "a recovery records the ticks in doubt as lost",
        ClusterEntries,
        "apply_recovered",
        "= Recovery(entry.until_wall_us, self._context.index)",
        "= Recovery(0, self._context.index)",
        scenarios.test_recover_after_an_etcd_restore_with_wiped_disks_runs_nothing_twice,
        "a tick ran twice",
    ),
    Mutation(
        "an agent with another ledger is rejected",
        Handshake,
        "_has_other_ledger",
        "return belongs",
        "return False",
        members.test_a_cluster_on_etcd_refuses_a_voter_without_the_ledger_setting,
        "the agent is not told of its wrong ledger",
    ),
    Mutation(
        "nobody leads on a closed head",
        etcd_election,
        "verify",
        'if head.closed:\n        return "closed"',
        "pass",
        partial(
            scenarios.test_no_agent_can_lead_through_etcd_after_the_cluster_has_moved_to_the_embedded_log,
            is_wiped=False,
        ),
        "an agent writes to a closed head",
    ),
    Mutation(
        "an unreachable leader is replaced",
        EtcdElection,
        "_reaches_more",
        "len(peers) > owner.reachable",
        "False",
        scenarios.test_a_leader_that_can_reach_etcd_but_no_other_agent_is_replaced,
        "18: the isolated leader keeps the key",
    ),
    Mutation(
        "only an agent that reaches more members replaces it",
        EtcdElection,
        "_reaches_more",
        "len(peers) > owner.reachable",
        "True",
        scenarios.test_a_leader_that_can_reach_etcd_but_no_other_agent_is_replaced,
        "an isolated agent takes the key",
    ),
    Mutation(
        "an agent with a wrong clock does not lead",
        EtcdElection,
        "_compete",
        " or not self._check_clock(turn)",
        "",
        partial(scenarios.test_an_agent_with_an_empty_disk_and_a_wrong_clock_does_not_lead, scenarios.HOUR_US),
        "an agent with a wrong clock leads",
    ),
    Mutation(
        "a cluster on etcd counts as in use",
        ClusterEntries,
        "set_ledger",
        "self._context.use()",
        "pass",
        scenarios.test_an_empty_cluster_on_etcd_does_not_merge_into_another_cluster,
        "the cluster on etcd has dissolved",
    ),
    Mutation(
        "a transfer waits until all is committed",
        CommittedReplication,
        "ready_successor",
        "min(progress.match_index, raft.applied_index) >= raft.log.last_index",
        "True",
        scenarios.test_a_leadership_transfer_waits_until_etcd_has_every_entry,
        "a transfer drops entries",
    ),
)


@pytest.mark.named
@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda one: one.rule.replace(" ", "_"))
def test_a_simulation_detects_the_removal_of_each_etcd_safety_rule(
    mutation: Mutation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This mutation test removes one safety rule from the code, and runs the scenario that checks the rule. The
    scenario must fail with the expected message."""
    # Rules about a single etcd request are removed from the simulated etcd client.
    mutate(monkeypatch, mutation.where, mutation.method, mutation.old, mutation.new)
    assert re.search(mutation.breaks, failure_message(mutation.scenario)), mutation.rule
