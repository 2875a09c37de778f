"""Each rule for election, replication, double starts and access is removed in turn, and a scenario must then fail.

A rule is removed by editing its source text, so nothing else changes. If the text is no longer found, the mutation
fails instead of passing.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial

import pytest

from meshcron.core.agent import Agent
from meshcron.core.catalog import catalog, cluster, members, ticks
from meshcron.core.catalog.outcomes import Retries
from meshcron.core.catalog.pauses import Pauses
from meshcron.core.catalog.state.digest import Digest
from meshcron.core.catalog.state.job_state import JobState
from meshcron.core.clocks import ClusterClock
from meshcron.core.joining.formation import Formation
from meshcron.core.joining.handshake import Handshake
from meshcron.core.joining.merging import Merging
from meshcron.core.leader import dispatch, losses
from meshcron.core.leader.calls import WriteRequests
from meshcron.core.leader.leadership import Leadership
from meshcron.core.leader.member_changes import MemberChanges
from meshcron.core.leader.proposals import Proposals
from meshcron.core.ledger import replication
from meshcron.core.ledger.follower import Follower
from meshcron.core.ledger.raft.election import Election
from meshcron.core.ledger.raft.ledger import RaftLedger
from meshcron.core.ledger.raft_state import RaftState
from meshcron.core.members.members import KnownMembers
from meshcron.core.rollbacks.check import RollbackCheck
from meshcron.core.runner import runner
from meshcron.core.runner.fencing import FenceState
from meshcron.core.runner.records import Records
from meshcron.core.runner.slot_queue import SlotQueue
from tests.simulation import test_absent_agents as absent_agents
from tests.simulation import test_clock_steps as clock_steps
from tests.simulation import test_cluster_seeds as seeds
from tests.simulation import test_cluster_time as cluster_time
from tests.simulation import test_comparing as comparing
from tests.simulation import test_disks as disks
from tests.simulation import test_elections as elections
from tests.simulation import test_flapping as flapping
from tests.simulation import test_formation as formation
from tests.simulation import test_identities as identities
from tests.simulation import test_leader_crashes as leader_crashes
from tests.simulation import test_leadership as leadership
from tests.simulation import test_locks as locks
from tests.simulation import test_member_settings as member_settings
from tests.simulation import test_membership as membership
from tests.simulation import test_orders as orders
from tests.simulation import test_races as races
from tests.simulation import test_recovery as recovery
from tests.simulation import test_rollbacks as rollbacks
from tests.simulation import test_senders as senders
from tests.simulation import test_upgrades as upgrades
from tests.simulation.mutations import Mutation, failure_message, mutate


def without_start_ids(scenario: Callable[[int], None], seconds: int) -> None:
    """Run a scenario with orders that name no start id. Otherwise that second rule would reject them."""
    with orders.orders_without_start_id():
        scenario(seconds)


def not_joined(scenario: Callable[[], None]) -> None:
    """Run a scenario whose agents may form a cluster despite `--join`. Otherwise that second rule would prevent it."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Formation, "_waits_for_join", lambda _self: False)
        scenario()


def script(name: str) -> Callable[[], None]:
    """Return a scenario that runs the named election script from data/."""
    return partial(elections.run_script, name)


MUTATIONS = (
    Mutation(
        "no worker votes by its own word",
        MemberChanges,
        "_as_reported",
        "reported.can_vote and (member.can_vote or member.voter)",
        "reported.can_vote",
        member_settings.test_a_worker_cannot_make_itself_a_voter,
        "a worker may vote because it says so",
    ),
    Mutation(
        "a voter gives up its seat first",
        MemberChanges,
        "_watch_settings",
        "reported = replace(reported, can_vote=reported.can_vote or member.can_vote)",
        "pass",
        member_settings.test_a_voter_that_becomes_a_worker_gives_up_its_vote_first,
        "the right to vote before the seat",
    ),
    Mutation(
        "who wants no vote is counted on until it has none",
        KnownMembers,
        "may_be_replica",
        "self._settings.can_vote or (ours is not None and ours.can_vote)",
        "self._settings.can_vote",
        member_settings.test_the_cluster_keeps_its_majority_when_all_voters_but_one_restart_as_workers,
        "18: no leader",
    ),
    Mutation(
        "a worker's key commands nobody",
        KnownMembers,
        "can_vote",
        "member is not None and member.can_vote",
        "member is not None",
        senders.outsiders_scenario,
        "a Run of a worker",
    ),
    Mutation(
        "an agent speaks for its own executions",
        dispatch.Dispatch,
        "on_run_ack",
        "execution is None or execution.node_id != sender or",
        "execution is None or",
        senders.outsiders_scenario,
        "a RunAck of a worker",
    ),
    Mutation(
        "a majority elects",
        RaftState,
        "is_majority",
        "return 2 * len(self.voters & some) > len(self.voters)",
        "return bool(self.voters & some)",
        script("vote_survives_a_crash"),
        "1: b and c lead in term 1",
    ),
    Mutation(
        "a majority commits",
        replication.Replication,
        "count_copies",
        "index = matches[(len(matches) - 1) // 2]",
        "index = matches[-1]",
        script("minority"),
        "4: 1 is committed, and only on",
    ),
    Mutation(
        "who has lost its leader stands",
        Election,
        "on_timer",
        "self._start_pre_vote(turn)",
        "pass",
        seeds.test_a_leader_is_elected_after_each_burst_of_faults,
        "18: no leader",
    ),
    Mutation(
        "a vote checks the log",
        Election,
        "on_vote",
        "granted = complete and",
        "granted =",
        script("stale_vote_is_refused"),
        "c: candidate expected, leader found",
    ),
    Mutation(
        "one vote a term is durable",
        RaftState,
        "enter_term",
        "turn.write(BallotRow(term, vote))",
        "pass",
        script("vote_survives_a_crash"),
        "2: a votes for b and c in term 1",
    ),
    Mutation(
        "a vote leaves when it is durable",
        Election,
        "on_vote",
        "turn.after_writes(Send(sender, reply))",
        "turn.at_once(Send(sender, reply))",
        leader_crashes.test_a_run_succeeds_if_the_leader_dies_while_its_process_runs,
        "before the vote is durable",
    ),
    Mutation(
        "an entry of the own term commits",
        replication.Replication,
        "count_copies",
        "index > raft.commit_index and raft.log.term_at(index) == raft.term",
        "index > raft.commit_index",
        script("figure_8"),
        "4: entry 2 is committed with term 2 and with 3",
    ),
    Mutation(
        "who votes changes behind an entry of the own term",
        RaftLedger,
        "roster_may_change",
        " and raft.commit_index >= raft.first_index",
        "",
        script("the_bug_of_2015"),
        "4: entry 2 is committed with term 2 and with 1",
    ),
    Mutation(
        "who votes changes behind the last change",
        RaftLedger,
        "roster_may_change",
        " and raft.roster_is_committed()",
        "",
        script("two_changes_at_once"),
        "4: entry 2 is committed with term 1 and with 2",
    ),
    Mutation(
        "who votes changes behind the last change, in a whole cluster",
        MemberChanges,
        "_watch_roster",
        "self._proposing or not self._ledger.roster_may_change() or",
        "",
        membership.test_a_voter_change_waits_until_the_previous_one_is_committed,
        "13: who votes changes before the last change is committed",
    ),
    Mutation(
        "one voter at a time",
        MemberChanges,
        "_watch_roster",
        "if voters is not None:",
        "if voters is not None and (voters := voters | set(health)):",
        membership.test_the_voters_grow_from_one_to_five_without_delaying_runs,
        "13: more than one voter changed at once",
    ),
    Mutation(
        "the own copy counts at Persisted",
        replication.Replication,
        "_durable_at",
        "return self._raft.durable_index",
        "return self._raft.log.last_index",
        script("own_disk"),
        "4: 2 is committed, and only on",
    ),
    Mutation(
        "a follower acknowledges what is durable",
        Follower,
        "_respond",
        "turn.after_writes(Send(",
        "turn.at_once(Send(",
        leader_crashes.test_a_run_succeeds_if_the_leader_dies_while_its_process_runs,
        "acknowledges \\d+, holds \\d+",
    ),
    Mutation(
        "a follower acknowledges again what is durable",
        Follower,
        "_respond",
        "min(match, raft.durable_index) if ok else match",
        "match",
        leadership.test_slow_follower_disks_do_not_cost_the_leader_its_lease,
        "acknowledges \\d+, holds \\d+",
    ),
    Mutation(
        "a follower commits what matches",
        Follower,
        "append",
        "min(message.commit_index, match)",
        "message.commit_index",
        script("commit_of_what_matches"),
        "4: entry 3 is committed with term 3 and with 2",
    ),
    Mutation(
        "a follower compares terms",
        Follower,
        "_conflict",
        "if term == message.prev_term:",
        "if True:",
        script("figure_8"),
        "4: 2 is committed, and only on",
    ),
    Mutation(
        "an order follows its commit",
        RaftState,
        "has_committed",
        "return self.applied_index < self.commit_index",
        'return self.applied_index < (self.log.last_index if self.role == "leader" else self.commit_index)',
        leader_crashes.test_a_run_starts_once_if_the_leader_dies_before_committing_its_intent,
        "4: entry .* is committed, 0 disks hold it",
    ),
    Mutation(
        "apply checks again: the cursor",
        ticks.Ticks,
        "_tick_holds",
        "and tick_wall_us > state.cursor_wall_us",
        "",
        races.test_a_tick_that_is_decided_twice_runs_once,
        "10: the cursor of job tick fell",
    ),
    Mutation(
        "apply checks again: the overlap",
        ticks.Ticks,
        "_has_room",
        'if starts_nothing or state.job.concurrency == "allow":',
        "if True:",
        races.test_the_second_of_two_simultaneous_manual_runs_is_refused_if_overlaps_are_forbidden,
        "overlap under forbid",
    ),
    Mutation(
        "apply checks again: the lock",
        ticks.Ticks,
        "_has_room",
        "if not self._state.locks.allows(state.job, item):",
        "if False:",
        locks.test_simultaneous_runs_that_share_a_lock_start_one_after_the_other,
        "19: .* runs beside .* in spite of lock db",
    ),
    Mutation(
        "apply checks again: the cluster is unused",
        cluster.Cluster,
        "dissolve",
        "if not self._state.unused:",
        "if False:",
        races.test_an_empty_cluster_is_not_dissolved_if_it_gets_a_job_at_the_last_moment,
        "a cluster with a job dissolves",
    ),
    Mutation(
        "apply checks again: the member has no vote",
        members.Members,
        "remove",
        "if member.voter:",
        "if False:",
        races.test_the_removal_of_a_member_is_ignored_if_the_member_has_become_a_voter_meanwhile,
        "a voter is removed in one step",
    ),
    Mutation(
        "who cannot be asked is lost, not over",
        losses.Losses,
        "_result",
        'kind="lost"',
        'kind="failed"',
        races.test_a_job_that_forbids_overlaps_starts_again_only_after_its_unreachable_run_is_marked_lost,
        "16: .* overlaps .*, which is failed",
    ),
    Mutation(
        "a repeated call gets the first answer",
        catalog.Catalog,
        "_apply_once",
        "self._context.rows += cache_response(self._context.state, once, self._context.index, outcome)",
        "pass",
        races.test_a_request_retried_after_a_leader_crash_takes_effect_once,
        "a repeated call ran twice",
    ),
    Mutation(
        "an answer to a call follows its rows",
        WriteRequests,
        "_respond",
        "turn.after_writes(call.response(outcome))",
        "turn.at_once(call.response(outcome))",
        partial(races.test_a_confirmed_write_survives_an_immediate_crash_of_the_leader, "job"),
        "14: host. reads .*, and has answered for",
    ),
    Mutation(
        "who says that all is paused has paused it",
        Pauses,
        "_pause_all",
        "self._state.paused = True",
        "pass",
        partial(races.test_a_confirmed_write_survives_an_immediate_crash_of_the_leader, "pause"),
        "14: host. says that paused=True is written",
    ),
    Mutation(
        "who says that a member goes has marked it",
        Proposals,
        "_removal_entry",
        "replace(member, leaving=True)",
        "member",
        partial(races.test_a_confirmed_write_survives_an_immediate_crash_of_the_leader, "member"),
        "14: host. says that .* are on their way out",
    ),
    Mutation(
        "a token is written down",
        cluster.Cluster,
        "put_token",
        "self._context.rows.append(TokenRow(entry.token))",
        "pass",
        races.test_the_state_on_every_disk_matches_the_state_in_memory,
        r"5: the rows on the disk of host. are other \['token_map'\]",
    ),
    Mutation(
        "a start is durable",
        Records,
        "__init__",
        "self.seen = {row.execution_id: LocalExecution.from_row(row) for row in rows}",
        "self.seen = {}",
        races.test_a_run_survives_the_crash_of_both_its_agent_and_the_leader,
        "6: .* started twice",
    ),
    Mutation(
        "`starting` is durable before the spawn",
        runner.Runner,
        "_start",
        "turn.write(seen.row())",
        "pass",
        races.test_a_run_starts_once_whichever_step_its_agent_crashes_after,
        "8: a start that was not written down as one",
    ),
    Mutation(
        "a process starts after its row",
        runner.Runner,
        "_start",
        "turn.after_writes(StartProcess(",
        "turn.at_once(StartProcess(",
        races.test_a_run_starts_once_whichever_step_its_agent_crashes_after,
        "8: a start that was not written down as one",
    ),
    Mutation(
        "an answer follows its row",
        runner.Runner,
        "run",
        "turn.after_writes(Send(sender, RunAck(self.fencing.fence, acks)))",
        "turn.at_once(Send(sender, RunAck(self.fencing.fence, acks)))",
        races.test_a_run_starts_once_whichever_step_its_agent_crashes_after,
        "accepts before it is written down",
    ),
    Mutation(
        "the mark T",
        runner.Runner,
        "_accept",
        "order.start_by_cluster_us <= self.fencing.mark_cluster_us",
        "False",
        partial(without_start_ids, orders.delay_duplicate_order, 150),
        "6: .* started twice",
    ),
    Mutation(
        "the fence",
        runner.Runner,
        "run",
        "message.fence < self.fencing.fence",
        "False",
        orders.test_an_order_of_a_former_leader_is_rejected_as_stale,
        "9: an order of .* is obeyed",
    ),
    Mutation(
        "the fence of a kill",
        runner.Runner,
        "stop",
        "message.fence < self.fencing.fence",
        "False",
        orders.test_a_stop_message_from_a_former_leader_is_ignored,
        "9: an order of .* is obeyed",
    ),
    Mutation(
        "the index is no part of the fence",
        runner.Runner,
        "_accept",
        "seen = self._seen.get(order.execution_id)",
        """
    index, highest = int(order.run_id.rpartition("-m")[2]), self.__dict__.setdefault("highest", 0)
    if index < highest:
        return Ack(execution_id=order.execution_id, state="stale")
    self.highest = index
    seen = self._seen.get(order.execution_id)""",
        orders.test_an_agent_accepts_the_orders_of_a_leader_even_if_they_overtake_each_other,
        "an order of the living leader is refused",
    ),
    Mutation(
        "`seen` outlives its result",
        Records,
        "acknowledge",
        "self._retire(seen)",
        'del self.seen[execution_id]; turn.write(Drop("seen", (execution_id,)))',
        orders.test_an_order_repeated_after_its_result_starts_nothing,
        "6: .* started twice",
    ),
    Mutation(
        "cluster time is past the marks of all votes",
        ClusterClock,
        "lead",
        ", *(mark - now.boot_us for mark in marks_us))",
        ")",
        cluster_time.test_cluster_time_does_not_go_back_when_all_machines_restart_with_slow_clocks,
        "cluster time has fallen below a mark",
    ),
    Mutation(
        "a run's parameters are not published",
        dispatch.Dispatch,
        "on_executions_opened",
        "len(theirs) < PUBLISH_MIN or (theirs[0].env or {}).keys() - {LOGICAL_TIME}",
        "len(theirs) < PUBLISH_MIN",
        orders.test_the_parameters_of_a_run_are_sent_only_to_the_agents_that_execute_it,
        "a run's parameters are published",
    ),
    Mutation(
        "a job's command is not published",
        dispatch.Dispatch,
        "_publish_orders",
        "tuple(some))",
        "tuple(some), tuple(self._specs[execution.uid, execution.revision][1] for execution in some))",
        orders.test_the_parameters_of_a_run_are_sent_only_to_the_agents_that_execute_it,
        "a job's command is published",
    ),
    Mutation(
        "nobody forms before all are seen that are expected",
        Formation,
        "should_form",
        "len(forming) + 1 < self._expect",
        "False",
        formation.test_agents_that_expect_three_members_form_no_cluster_until_the_third_starts,
        "two of three that are expected form a cluster",
    ),
    Mutation(
        "no more is on its way than a window",
        replication.Replication,
        "send",
        "and len(progress.in_flight) < IN_FLIGHT_MAX",
        "",
        leadership.test_slow_follower_disks_do_not_cost_the_leader_its_lease,
        "17: 17 appends are on their way",
    ),
    Mutation(
        "a higher generation ends the old one",
        Merging,
        "on_cluster_recovered",
        "if generation <= self._fencing.fence.generation:",
        "if True:",
        recovery.test_after_a_recovery_the_lost_voters_rejoin_as_new_members,
        "the old generation lives on",
    ),
    Mutation(
        "a member's word makes no other cluster",
        Handshake,
        "on_join_request",
        "self._call_back(profile, turn)\n    elif",
        "self._merging.on_cluster_found(Party(hello.cluster, hello.unused, 0), turn)\n    elif",
        partial(
            senders.test_a_member_cannot_dissolve_its_cluster_by_pretending_to_belong_to_another_cluster,
            "",
            silent=False,
        ),
        "an unused cluster dissolves",
    ),
    Mutation(
        "who was refused moves nothing",
        Handshake,
        "on_join_request",
        "self._rejection_reason(hello, member)",
        "False",
        partial(
            senders.test_a_member_cannot_dissolve_its_cluster_by_pretending_to_belong_to_another_cluster,
            "9" * 32,
            silent=False,
        ),
        "an unused cluster dissolves",
    ),
    Mutation(
        "a recovery is recorded once",
        Leadership,
        "is_recovering",
        "max(recorded) < self._settings.generation",
        "self._settings.generation > 0",
        recovery.test_a_recovered_agent_does_not_repeat_the_recovery_when_reelected,
        "it has thrown the others out once more",
    ),
    Mutation(
        "a generation outranks every term",
        FenceState,
        "enter",
        "Fence(generation, 0)",
        "self.fence",
        recovery.test_a_worker_joins_the_new_generation_after_a_recovery,
        "orders of the old generation still count",
    ),
    Mutation(
        "what follows a late snapshot stays",
        Agent,
        "_on_snapshot_arrived",
        "self.ledger.holds(event.index, event.term)",
        "False",
        disks.test_a_follower_keeps_its_newer_log_entries_when_a_delayed_snapshot_arrives,
        "acknowledged entries are thrown away",
    ),
    Mutation(
        "a snapshot is acknowledged",
        Follower,
        "append",
        "match=raft.commit_index",
        "match=0",
        disks.test_a_follower_far_behind_gets_a_snapshot,
        "the follower gets nothing after its snapshot",
    ),
    Mutation(
        "a snapshot that died with its receiver is sent again",
        replication.Replication,
        "on_append_response",
        "message.last_index < raft.log.base_index",
        "False",
        disks.test_a_follower_that_dies_before_its_snapshot_is_durable_gets_another_one,
        "the follower gets nothing",
    ),
    Mutation(
        "the lease",
        replication.Replication,
        "has_lease_expired",
        "now_boot_us > self._lease_until_us()",
        "False",
        leadership.test_a_leader_without_a_lease_rejects_writes_at_once,
        "a write waits at a leader without a lease",
    ),
    Mutation(
        "the lease is checked first",
        replication.Replication,
        "has_lease_expired",
        "now_boot_us > self._lease_until_us()",
        "False",
        leadership.test_a_resumed_leader_checks_its_lease_before_sending_anything,
        "it speaks as leader of its old term",
    ),
    Mutation(
        "a leader with a mute disk steps down",
        RaftState,
        "syncing_since_us",
        "return self._unsynced[0][2] if self._unsynced else None",
        "return None",
        script("mute_disk"),
        "a: follower expected, leader found",
    ),
    Mutation(
        "the lease counts from the sending",
        replication.Replication,
        "on_append_response",
        "progress.acked_sent_us, progress.promised_us = message.sent_boot_us, message.election_timeout_us",
        "progress.acked_sent_us, progress.promised_us = turn.now.boot_us, message.election_timeout_us",
        leadership.test_delayed_acknowledgements_do_not_extend_the_lease_of_a_leader,
        "lead in the same instant",
    ),
    Mutation(
        "a leader that lost its lease asks for votes soon",
        Election,
        "_set_timer",
        "self._raft.term != self._lease_lost_term",
        "True",
        script("lease_lost_among_patient_voters"),
        "a: leader expected, follower found",
    ),
    Mutation(
        "an outage does not raise the election timeout",
        replication.Replication,
        "_record_response_time",
        "message.sent_boot_us >= progress.back_boot_us",
        "True",
        script("outages_are_not_slowness"),
        "c: leader expected, follower found",
    ),
    Mutation(
        "a stall of a minority does not raise the election timeout",
        replication.Replication,
        "_has_majority_stalled",
        "2 * stalled >= len(voters)",
        "True",
        script("stalls_in_turn_are_not_slowness"),
        "c: leader expected, follower found",
    ),
    Mutation(
        "a stall of a majority raises the election timeout",
        replication.Replication,
        "_has_majority_stalled",
        "2 * stalled >= len(voters)",
        "False",
        script("lease_lost_among_patient_voters"),
        "a: leader expected, follower found",
    ),
    Mutation(
        "a voter that refuses a candidate lets the election end",
        Election,
        "yield_to_candidate",
        "turn.now.boot_us + self._raft.timing.sticky_us",
        "0",
        script("a_refused_candidate_gets_its_time"),
        "b: leader expected, follower found",
    ),
    Mutation(
        "an old append does not undo a voter's yes",
        Election,
        "on_pre_vote",
        "turn.now.boot_us + raft.timing.vote_us",
        "0",
        script("an_old_append_during_an_election"),
        "b: leader expected, candidate found",
    ),
    Mutation(
        "a former leader does not depose the winner when its link flaps",
        Election,
        "yield_to_candidate",
        "turn.now.boot_us + self._raft.timing.sticky_us",
        "0",
        flapping.test_13_a_link_that_returns_during_an_election_does_not_disrupt_it,
        "an election was disrupted",
    ),
    Mutation(
        "old appends do not cost a term when a link flaps",
        Election,
        "on_pre_vote",
        "turn.now.boot_us + raft.timing.vote_us",
        "0",
        flapping.test_13_a_link_that_returns_during_an_election_does_not_disrupt_it,
        "an election was disrupted: a term has no leader",
    ),
    Mutation(
        "pre-vote",
        Election,
        "_start_pre_vote",
        'raft.become("asking")',
        "return self._campaign(turn)",
        script("cut_off_and_back"),
        "c: term=1 expected, \\d+ found",
    ),
    Mutation(
        "pre-vote, in a whole cluster",
        Election,
        "_start_pre_vote",
        'raft.become("asking")',
        "return self._campaign(turn)",
        partial(
            leadership.test_a_broken_link_between_two_of_three_voters_leaves_the_third_as_leader, middle_leads=False
        ),
        "terms rise",
    ),
    Mutation(
        "who hears its leader is sticky",
        Election,
        "on_vote",
        "message.term > raft.term and not message.hand_over and not self._lost_leader(turn)",
        "False",
        script("deaf_to_higher_terms"),
        "b: term=1 expected, 2 found",
    ),
    Mutation(
        "a bully is waited for once",
        Election,
        "on_pre_vote_reply",
        "message.standing and not self._has_deferred",
        "message.standing",
        script("mute_bully"),
        "a: leader expected, follower found",
    ),
    Mutation(
        "a fence is of one cluster",
        FenceState,
        "enter",
        "if self.cluster:",
        "if False:",
        formation.test_a_worker_accepts_orders_from_a_reinstalled_cluster,
        "^48: no rollback",
    ),
    Mutation(
        "a hand-over holds down",
        members.Members,
        "hand_over",
        "self._state.hand_over = LeadershipTransfer(entry.cluster_us, hold_us)",
        "self._state.hand_over = LeadershipTransfer(entry.cluster_us, hold_us := 0)",
        membership.test_an_agent_that_keeps_restarting_is_made_the_leader_at_most_every_five_minutes,
        "15: heirs are told twice within a hold-down",
    ),
    Mutation(
        "who has lost what it acknowledged is told",
        replication.Replication,
        "_has_lost",
        "return message.last_index < progress.match_index",
        "return False and message.last_index < progress.match_index",
        identities.test_a_follower_whose_disk_was_rolled_back_loses_its_vote,
        "4: entry .* was committed twice, differently",
    ),
    Mutation(
        "a later process of the voter may lead a later term",
        RollbackCheck,
        "_lacks",
        "witness.term == self._ledger.term and ",
        "",
        rollbacks.test_crashes_and_a_recovery_are_no_rollback,
        "48: no rollback",
    ),
    Mutation(
        "an order names the start it is for",
        runner.Runner,
        "_accept",
        'if seen is not None or order.start_id not in ("", self.start_id):',
        "if False:",
        identities.test_a_copy_of_an_agent_rejects_orders_that_are_meant_for_the_original,
        "the copy takes orders that are not for it",
    ),
    Mutation(
        "what an earlier start accepted is asked for again",
        runner.Runner,
        "resume",
        "self._unconfirmed.add(seen.execution_id)",
        "self._queue.add(seen.order.due_cluster_us, seen.execution_id)",
        identities.test_a_copy_of_an_agent_does_not_start_the_runs_dispatched_to_the_original,
        "6: .* started twice",
    ),
    Mutation(
        "who is alone with its rows begins anew",
        Digest,
        "compare",
        "2 * count > len(voters)",
        "False",
        partial(comparing.test_a_voter_whose_state_diverges_rejoins_as_a_new_member, leads=True),
        "nobody has noticed",
    ),
    Mutation(
        "no voter is let in that remembers nothing",
        Handshake,
        "_rejection_reason",
        "member.voter and not hello.cluster",
        "False",
        identities.test_a_voter_that_kept_its_node_id_but_lost_its_data_is_refused,
        "committed twice, differently",
    ),
    Mutation(
        "an old answer proves no loss",
        replication.Replication,
        "_has_lost",
        " and message.sent_boot_us > progress.matched_boot_us",
        "",
        identities.test_delayed_acknowledgements_are_not_mistaken_for_data_loss,
        "a disk is accused",
    ),
    Mutation(
        "what may still start is not lost",
        losses.Losses,
        "_result",
        "if not has_started and cluster_us <= execution.start_by_cluster_us",
        "if False",
        absent_agents.test_a_run_is_not_lost_while_its_order_may_still_arrive,
        "it may still start, and is taken for lost",
    ),
    Mutation(
        "what may still run is not lost",
        losses.Losses,
        "_result",
        "if timeout_us and cluster_us <=",
        "if False and cluster_us <=",
        absent_agents.test_a_run_is_not_lost_before_its_timeout_has_passed,
        "it may still run, and is taken for lost",
    ),
    Mutation(
        "a grace and a silence after the timeout",
        losses.Losses,
        "_result",
        " + GRACE_US + self._lost_us",
        "",
        absent_agents.test_a_run_is_not_lost_before_its_timeout_has_passed,
        "it may still run, and is taken for lost",
    ),
    Mutation(
        "reruns are no retries",
        Retries,
        "decide",
        "failures <= job.retries",
        "failures <= max(job.retries, RERUNS_MAX)",
        absent_agents.test_the_on_lost_rerun_setting_does_not_repeat_failed_or_skipped_runs,
        "12: 1 times attempt 3 of .*, 0 before it allow one",
    ),
    Mutation(
        "a new leader says so at once",
        Agent,
        "_apply_slice",
        "self.leadership.leading and not led",
        "False",
        leadership.test_a_new_leader_announces_itself_to_workers_at_once,
        "the worker has not heard who leads",
    ),
    Mutation(
        "a job remembers its decided times",
        JobState,
        "decided_after",
        "(first, last), cursor",
        "(last, last), cursor",
        clock_steps.SCENARIOS["fixed times"],
        "26: .* repeats a fixed time",
    ),
    Mutation(
        "a small step back repeats nothing",
        JobState,
        "decided_after",
        "(first, last), cursor",
        "(last, last), cursor",
        clock_steps.SCENARIOS["a small step back"],
        "26: .* repeats a time after a step of",
    ),
    Mutation(
        "what has started is not caught up",
        JobState,
        "decided_after",
        "with_range(self.decided.ranges, (first, last), cursor_wall_us)",
        "()",
        clock_steps.SCENARIOS["a trip to the past"],
        "27: .* catches up a time that",
    ),
    Mutation(
        "a rotated key lets nobody in",
        MemberChanges,
        "admit",
        "message.gate_key in rotation_of(self._state.resources).retired",
        "False",
        membership.test_a_join_request_with_a_retired_key_is_not_admitted,
        "the old key admits a newcomer",
    ),
    Mutation(
        "an old word lets nobody in",
        MemberChanges,
        "admit",
        "message.roster_index < self._removed_index",
        "False",
        membership.test_a_delayed_join_request_does_not_readmit_a_removed_member,
        "who was removed is let in again",
    ),
    Mutation(
        "who remembers that it was a member is refused",
        Handshake,
        "_claimed",
        "hello.remembers if hello.remembers == self._known.cluster else hello.cluster",
        "hello.cluster",
        membership.test_a_worker_that_was_removed_while_offline_cannot_rejoin,
        "who was removed is let in again",
    ),
    Mutation(
        "who is refused forms no cluster",
        Handshake,
        "_on_join_refused",
        "self._admission.formation.on_cluster_reported(turn.now.boot_us)",
        "pass",
        partial(not_joined, membership.test_an_agent_that_a_cluster_refuses_does_not_form_its_own_cluster),
        "it was a cluster of its own, and began anew",
    ),
    Mutation(
        "who remembers a cluster looks for it",
        Formation,
        "_ready_boot_us",
        "REJOIN_SEARCH_US if self._remembers() else SEARCH_US",
        "SEARCH_US",
        membership.test_after_a_power_cut_the_first_member_to_boot_waits_for_its_old_cluster,
        "it has formed another one",
    ),
    Mutation(
        "who forms a cluster looks for none",
        Handshake,
        "remembered",
        " or self._known.is_forming()",
        "",
        membership.test_an_agent_forms_no_second_cluster_while_another_is_still_forming_the_first,
        "another one is formed meanwhile",
    ),
    Mutation(
        "nobody waits for one that looks for its own",
        Formation,
        "on_newcomer",
        "profile.can_vote and (not remembers or bool(self._remembers()))",
        "profile.can_vote",
        membership.test_wiped_agents_form_a_new_cluster_while_another_agent_still_looks_for_the_old_one,
        "18: no leader",
    ),
    Mutation(
        "who forms a cluster forgets whom it obeyed",
        Leadership,
        "on_election_won",
        "self._fencing.enter(formed.cluster if formed else self._settings.cluster, 0, turn)",
        "pass",
        membership.test_a_former_worker_runs_jobs_in_a_new_cluster_that_it_forms_itself,
        "no order is obeyed",
    ),
    Mutation(
        "what is too late does not run",
        SlotQueue,
        "expires_us",
        "max(order.start_by_cluster_us,",
        "max(order.start_by_cluster_us + 3_600_000_000,",
        absent_agents.test_a_frozen_agent_starts_only_the_runs_still_within_their_deadline,
        "42: .* starts on .*, although the leader has given it up",
    ),
    Mutation(
        "nothing of a later protocol is written before",
        RaftLedger,
        "_body",
        "self._vocabulary.is_new(entry)",
        "False",
        upgrades.test_the_ledger_rejects_an_entry_that_needs_a_newer_protocol_than_the_cluster_uses,
        "a later entry stands in the log",
    ),
)


@pytest.mark.named
@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda one: one.rule.replace(" ", "_"))
def test_the_simulation_detects_the_removal_of_each_protocol_rule(
    mutation: Mutation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This is a mutation test. It removes one rule from the code, and runs the scenario that is meant to cover that
    rule. The scenario must fail with the expected message."""
    mutate(monkeypatch, mutation.where, mutation.method, mutation.old, mutation.new)
    assert re.search(mutation.breaks, failure_message(mutation.scenario)), mutation.rule
