"""Simulates many agents in virtual time. The network delays, drops and duplicates messages, and can be partitioned.
Machines crash and sleep, and their clocks drift.

All random choices come from one seed, and a crash may happen between any two effects. The externally visible invariants
of the core are checked during the simulation. A prefix such as "17:" is the number of an invariant in
meshcron/core/DESIGN.md.
"""

from __future__ import annotations

import copy
import heapq
import random
from collections import Counter, defaultdict
from collections.abc import Callable
from datetime import datetime
from itertools import pairwise

from msgspec import Struct
from msgspec.structs import replace

from meshcron.core import effects, events
from meshcron.core.agent import Agent
from meshcron.core.catalog import members
from meshcron.core.catalog.catalog import Catalog
from meshcron.core.catalog.members import HOLD_DOWN_MAX_US
from meshcron.core.catalog.outcomes import RERUNS_MAX
from meshcron.core.catalog.state.state import State
from meshcron.core.effects import Effect
from meshcron.core.events import Event
from meshcron.core.heartbeats import HEARTBEATS
from meshcron.core.joining.addresses import PROBE_TIMEOUT_US
from meshcron.core.leader.dispatch import ALL, tag_topic
from meshcron.core.ledger.interface import Committed
from meshcron.core.ledger.raft_state import RaftState
from meshcron.core.ledger.replication import IN_FLIGHT_MAX
from meshcron.core.members.places import hosts_of, normalized_heartbeat, seen_at
from meshcron.core.settings import Settings
from meshcron.core.timing import Timing
from meshcron.domain import commands, notices
from meshcron.domain.constants import SECOND_US
from meshcron.domain.model import (
    HOST_TAG,
    Ending,
    Execution,
    Instant,
    Launch,
    Member,
    Status,
    is_named_run,
    runs_anywhere,
)
from meshcron.domain.notices import SOMETIMES_OFFLINE, SendResult
from meshcron.domain.reasons import MACHINE_RESTARTED, NO_EXIT_STATUS
from meshcron.formats import entries, ledger_messages, messages
from meshcron.formats.containers import LISTING_SECONDS, MachineContainers
from meshcron.formats.messages import Endpoint, MemberInfo
from meshcron.formats.protocol import PROTOCOL_SCHEMA, UNASKED, Change
from meshcron.formats.rows import (
    Drop,
    DropHistory,
    ExecutionRow,
    Loaded,
    MetaRow,
    PendingRow,
    Row,
    SeenRow,
)
from meshcron.runtime.driver import HAND_BACK_SECONDS, IN_FLIGHT_SECONDS
from tests.fits import assert_fits
from tests.simulation.barriers import Barriers
from tests.simulation.clock_rules import ClockRules
from tests.simulation.conditions import Conditions
from tests.simulation.etcd import Etcd
from tests.simulation.etcd_client import Request
from tests.simulation.local_starts import LocalStarts, is_of_a_holder
from tests.simulation.network import LAN, Card, address_seen, machine_at
from tests.simulation.sleep import Sleep
from tests.simulation.sleepers import SleepRules
from tests.simulation.tcp import TcpLinks
from tests.simulation.world import START_WALL_US, Disk

BOOT_US = 1_000_000_000
NEVER_US = 1 << 62

WAITING_MAX = 1_000
"""17: the limit for each queue of an agent (effects, groups of rows, results, orders and so on). It is ten times the
maximum of the first fifty seeds, and a queue that only grows soon reaches it."""

SAMPLE_EVERY = 1_000
"""The number of events between two checks of logs and whole states."""

DELIVERY_US = SECOND_US // 5
"""How long a notification receiver takes to respond."""

STALLED_US = 10 * SECOND_US
"""How long a snapshot is retried, once a second, before it is given up (runtime/peers/snapshots.py)."""

SAMPLED_ENTRIES = 200
"""How many of the last entries of each log a periodic check reads. The final check reads all."""

BACKLOG_MAX = 5_000
"""17: the limit for events that queue up while a machine is paused."""

STOP_TIMEOUT_US = 20 * SECOND_US
"""`TimeoutStopSec` of conf/meshcron.service."""

SLOW_COMMIT_US = 50_000
"""35: a commit that takes this long excuses a late start."""

SHORT = Timing(stable_us=2 * SECOND_US, lost_us=5 * SECOND_US)
"""The protocol's long timeouts, shortened so that they expire within a seed of one minute."""


def seeded_rng(seed: int, what: str) -> random.Random:
    """A random generator for one purpose. Drawing from it does not change the seed's other random choices."""
    return random.Random(f"{seed} {what}")


def applied_on(disk: Disk) -> int:
    """The index of the last entry whose rows are on this disk."""
    applied = disk.tables["meta"].get("applied")
    return int(applied.value.split()[0]) if isinstance(applied, MetaRow) else 0


def _durable_index(disk: Disk) -> int:
    return max(int(disk.last_index), applied_on(disk))


def _holds(disk: Disk, index: int, term: int) -> bool:
    row = disk.log.get(index)
    if row is not None:
        return bool(row.term == term)
    return index <= _durable_index(disk) and bool(disk.last_index) and index not in disk.log


def differing_fields(one: State, other: State) -> list[str]:
    """The fields in which two states differ. Empty index entries are ignored: they exist only in memory."""

    def whole(state: State) -> dict[str, object]:
        held = {name: _filled(value) if isinstance(value, dict) else value for name, value in vars(state).items()}
        return held | {"calls": list(state.calls.items())}  # a list, so that their order counts

    ours, theirs = whole(one), whole(other)
    return [name for name in ours if ours[name] != theirs[name]]


def _filled(some: dict[object, object]) -> dict[object, object]:
    return {key: value for key, value in some.items() if value}


class NetworkFaults(Struct):
    """The faults that the network applies to messages. Probabilities are in 0..1, and delays in microseconds."""

    loss: float = 0.0
    duplicate: float = 0.0
    delay_us: tuple[int, int] = (80, 500)
    straggle: float = 0.0
    """Chance that a message arrives much later than the others."""
    straggle_us: int = 3_600 * SECOND_US


class Line(Struct, frozen=True):
    """A connection from one machine to another, or a failed attempt at one."""

    info: MemberInfo | None
    """What the dialling agent knows about the other agent's addresses."""
    ports: tuple[int, int, int]
    rewired: int
    host: str
    """The address that works; "" = none does."""


class Process(Struct):
    """A command that runs on a host."""

    pid: int
    run: str
    start: int
    """Its start time in clock ticks since the boot."""


class Host:
    """A simulated machine. Its disk and its processes outlive its agent."""

    def __init__(self, world: Cluster, number: int, tags: dict[str, str], *, can_vote: bool, priority: int) -> None:
        self.world = world
        self.number = number
        self.node_id = f"{world.random.getrandbits(128):032x}"
        self.name = f"host{number}"
        self.tags = tags
        self.can_vote = can_vote
        self.uses_etcd = can_vote and world.etcd is not None
        """Whether the agent has the setting `ledger`. A change takes effect at the next start."""
        self.priority = priority
        self.slots = 8
        self.horizon_us = 3 * SECOND_US
        self.facts: dict[str, str] = {}
        self.containers: list[str] = []
        """The names of the machine's running containers."""
        self.starting: frozenset[str] = frozenset()
        """The containers whose health check has no result yet."""
        self.listing_us = 50_000
        """How long the container engine takes to list the containers."""
        self.listings = 0
        """How often the machine has listed its containers."""
        self.down_after_us = 120 * SECOND_US
        self.idle_after_us = 0
        """The idle time before the agent runs `when_idle`; 0 = it has no such command."""
        self.log: list[str] = []
        self.expect = 0
        """How many agents must be seen before this agent forms a cluster."""
        self.disk = Disk()
        self._agent: Agent | None = None
        self.build: Callable[[Settings, Loaded], Agent] = Agent
        """The installed version of the agent. A change takes effect at the next start."""
        self.incarnation = 0
        """Counts the agent's starts and ends, so that actions queued for an earlier process are dropped."""
        self.starts_taken = 0
        self.boot_start = 0
        """The number of the first start since the machine booted; 0 = every start follows a boot."""
        self.booted_boot_us = 0
        self.boot_shift_us = world.random.randrange(1, 10**6) * 1_000_000
        self.wall_shift_us = world.random.randrange(-20_000, 20_000)
        self.drift_ppm = 2 * world.random.randrange(-50, 50)
        """The drift of the boot clock. Two clocks differ by at most 200 ppm, the worst case expected of real hardware.
        """
        self.wall_drift_ppm = 0
        """How much faster than true time the wall clock runs."""
        self.paused_until_us = 0
        self.sleep = Sleep(world)
        self.backlog: list[Event] = []
        self.durable = 0
        self.held: list[Effect] = []
        self.unwritten: list[tuple[int, Callable[[], None]]] = []
        self.writing = False
        self.commit_us: tuple[int, ...] = (150, 200, 400, 3_000)
        """The possible durations of a commit on a healthy disk."""
        self.slow_disk = False
        self.hanging_disk = False
        self.processes: dict[str, Process] = {}
        self.barriers = Barriers(
            int(self.node_id, 16),
            self.now,
            self.sleep.later,
            lambda delay_us, event: self.later(delay_us, lambda: self.give(event)),
            lambda launch: self.spawn(launch.execution_id, launch.env),
        )
        self.holding: set[str] = set()
        """Executions that the agent has started or adopted since its start. Each occupies a slot while it runs."""
        self.ended: dict[str, Ending] = {}
        self.interrupted: set[str] = set()
        """The executions that got TERM from a shutdown."""
        self.connected: effects.Connect | None = None
        self.known: dict[str, MemberInfo] = {}
        """The members that the agent accepts, with their addresses as it knows them."""
        self.cards: tuple[Card, ...] = (Card(LAN, f"host{number}"),)
        """The network cards, in the order in which the agent advertises their addresses."""
        self.has_mdns = True
        self.joins: tuple[str, ...] = ()
        """Hosts that are given to its agent with `--join`."""
        self.keeps_ports = False
        """Whether the agent listens on the same ports after each start, as it does with the default configuration."""
        self.names: tuple[str, ...] = ()
        """The addresses that the agent advertises (`--advertise`) instead of those of its cards."""
        self.lines: dict[Host, Line] = {}
        """The agent's connections to other machines."""
        self.arrived: events.SnapshotArrived | None = None
        self.wake_us = 0
        """The time of the next wake-up that the agent has requested."""
        self.waking_us = NEVER_US
        """The time of the queued wake-up. It may be too early, but never too late."""
        self.is_copy = False
        """Whether the disk is a copy of another machine's disk, so that the agent starts with that machine's node id.
        """
        self.recovers = False
        """An operator has recovered the data directory, so the agent continues alone at its next start."""
        self.recovery = 0
        """The generation that the recovery creates. Like the marker file, it stays until the disk has recorded it."""
        self.checked_index = 0
        self.checked_commit = 0
        self.checked_roster = 0, 0
        """The term and the index of the last roster that was checked while this agent led."""

    @property
    def is_up(self) -> bool:
        """Whether the agent is running."""
        return self._agent is not None

    @property
    def agent(self) -> Agent:
        """The running agent. Fails if it is down."""
        assert self._agent is not None, f"the agent of {self.name} is down"
        return self._agent

    def now(self) -> Instant:
        passed = self.world.now_us - BOOT_US
        boot_us = self.boot_shift_us + self.world.now_us + passed * self.drift_ppm // 1_000_000
        wall_us = START_WALL_US + passed + passed * self.wall_drift_ppm // 1_000_000
        return Instant(boot_us, wall_us + self.wall_shift_us, self.sleep.total_us)

    def turn_clock(self, by_us: int) -> None:
        """Step this machine's wall clock."""
        self.wall_shift_us += by_us
        self.world.clocks_turned = True
        self.world.local.clock_turned(self, by_us)

    @property
    def endpoint(self) -> Endpoint:
        """The agent's address and ports, in the form that agents of the first release read."""
        return Endpoint(self.cards[0].address if self.cards else "", *self.ports)

    @property
    def ports(self) -> tuple[int, int, int]:
        """The gate, mesh and publisher ports."""
        start = 0 if self.keeps_ports else self.incarnation
        return 1000 + start, 2000 + start, 3000 + start

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses that the agent advertises."""
        return self.names or tuple(card.address for card in self.cards)

    def plug(self, *cards: Card) -> None:
        """Replace the network cards. The agent notices within two seconds."""
        self.cards = cards
        self.world.rewired += 1
        self.later(self.world.random.randrange(10_000, 2 * SECOND_US), self._announce_addresses)

    def _announce_addresses(self) -> None:
        if self.cards:
            self.give(events.EndpointChanged(self.endpoint, self.addresses))
            self.world.announce(self)

    def reaches(self, peer: Host) -> bool:
        """Whether this host is connected to a peer, or can connect at a known address. A working connection is kept
        even if the peer announces other addresses (net/sockets/dial.py)."""
        if peer.is_copy and self._has_line_to_original(peer):
            return False
        info = self.known.get(peer.node_id)
        line = self.lines.get(peer)
        if line is not None and line.info is info and line.ports == peer.ports and line.rewired == self.world.rewired:
            return bool(line.host)
        same = line is not None and line.info is not None and line.info.node_id == peer.node_id
        host = line.host if line is not None and same and line.ports == peer.ports else ""
        if info is None or info.endpoint is None:
            host = ""
        elif not host or self.world.machine_at(self, host) is not peer:
            right = (info.endpoint.gate_port, info.endpoint.mesh_port, info.endpoint.pub_port) == peer.ports
            hosts = hosts_of(info) if right else ()
            host = next((one for one in hosts if self.world.machine_at(self, one) is peer), "")
        self.lines[peer] = Line(info, peer.ports, self.world.rewired, host)
        return bool(host)

    def _has_line_to_original(self, copied: Host) -> bool:
        """An agent has one connection for each node id, even if another of the known addresses leads to a copy."""
        originals = (one for one in self.world.hosts if one.node_id == copied.node_id and not one.is_copy)
        return any(one is not self and one.is_up and self.reaches(one) for one in originals)

    # agent lifecycle

    def start(self) -> None:
        """Start the agent. It refuses to start on a damaged disk (DamagedStore)."""
        if not self.disk.is_intact():
            return
        self.resume()
        self.sleep.has_resumed()
        self.incarnation += 1
        self.starts_taken += 1
        self.durable, self.held, self.holding = 0, [], set()
        self.unwritten, self.writing = [], False
        self.connected, self.known, self.lines = None, {}, {}
        self.waking_us = NEVER_US
        self.checked_index = 0
        if self.recovers:
            self.recovery = ledger_messages.next_generation(self.disk.mark.generation, self.node_id)
        elif self.recovery and State.load(self.disk.load()).generation >= self.recovery:
            self.recovery = 0
        settings = Settings(
            node_id=self.node_id,
            name=self.name,
            incarnation=self.starts_taken,
            start_id=f"start{self.number}.{self.incarnation}",
            boot_start=self.boot_start,
            booted_boot_us=self.booted_boot_us,
            tags=self.tags,
            facts=self.facts,
            down_after_us=self.down_after_us,
            idle_after_us=self.idle_after_us,
            slots=self.slots,
            horizon_us=self.horizon_us,
            cluster=f"{self.world.random.getrandbits(128):032x}",
            tokens=(),
            public_key=f"key-{self.node_id}",
            endpoint=self.endpoint,
            priority=self.priority,
            can_vote=self.can_vote,
            form_at_once=False,
            expect=self.expect,
            timing=self.world.timing,
            ledger="etcd" if self.uses_etcd else "embedded",
            generation=self.recovery,
            protocol_schema=replace(PROTOCOL_SCHEMA, unasked=self.world.unasked),
        )
        self.recovers = False
        self.world.local.agent_started(self)
        if not self.is_copy:
            self.world.tags[self.node_id] = self.tags
        self._agent = self.build(settings, self.disk.load())
        self.checked_commit = self.agent.ledger.commit_index
        self.perform(self.agent.start(self.now()))
        if len(self.cards) > 1 or self.names:
            self.give(events.EndpointChanged(self.endpoint, self.addresses))
        for host in self.joins:
            self.give(events.Found(host, 1000, joined=True))
        self.set_wake()
        self.world.announce(self)

    def crash(self) -> None:
        """Kill the agent and lose what it has not persisted. Its processes keep running. Peers see its connections
        close, unless the death is silent."""
        connected = [one for one in self.world.hosts if one is not self and one.connected and one.reaches(self)]
        self._agent = None
        self.incarnation += 1
        self.backlog.clear()
        self.paused_until_us = 0
        self.resume()
        silent = self.world.deaths.random() < self.world.silent_chance
        self.world.happened["silent death"] += silent
        if silent and self.world.tcp is not None:
            self.world.tcp.lose_power(self)
        for other in self.world.hosts:
            if other is not self and other.connected and self.node_id in other.connected.dial:
                delay = self.world.random.randrange(20_000, 60_000)
                if not silent and other in connected:
                    other.later(delay, lambda o=other: self._seen_gone(o))  # type: ignore[misc]

    def stop(self) -> None:
        """Send SIGTERM. The agent hands back its runs, and exits when the driver would (`Driver.hand_back`)."""
        last_us = self.world.now_us + int(HAND_BACK_SECONDS * SECOND_US)

        def exit_when_done() -> None:
            if self.is_up and self.agent.is_handing_back(self.now()) and self.world.now_us < last_us:
                self.later(10_000, exit_when_done)
            else:
                self.later(int(IN_FLIGHT_SECONDS * SECOND_US), self.crash)

        self.later(0, exit_when_done)
        self.give(events.Stopping())

    def reboot(self, down_us: int | None) -> None:
        """Shut the machine down, and boot it after `down_us`; None = never. Its processes leave no exit status."""
        self.stop()

        def power_off() -> None:
            if self.is_up:
                self.crash()
            self.processes.clear()
            self.boot_start = self.starts_taken + 1
            if down_us is not None:
                self.world.later(down_us, lambda: self.is_up or self.start())

        self.world.later(SECOND_US, power_off)

    def shut_down(self, *, cleanup_us: int = 1000, code: int | None = None) -> None:
        """Power the machine off as systemd does with conf/meshcron.service. `start` boots it once `is_up` is false.

        Its processes get TERM, and end after `cleanup_us` with the exit code `code`; None = by the signal. Those that
        need more than STOP_TIMEOUT_US leave no exit status.
        """

        def power_off() -> None:
            self.crash()
            self.processes.clear()
            self.boot_start = self.starts_taken + 1

        def wait_for_jobs(until_us: int) -> None:
            if self.processes and self.world.now_us < until_us:
                self.later(10_000, lambda: wait_for_jobs(until_us))
            else:
                self.later(10_000, lambda: wait_for_leader(self.world.now_us + int(HAND_BACK_SECONDS * SECOND_US)))

        def wait_for_leader(until_us: int) -> None:
            if self.world.now_us < until_us and (self.agent.has_last_results or self.agent.is_handing_back(self.now())):
                self.later(10_000, lambda: wait_for_leader(until_us))
            else:
                self.later(int(IN_FLIGHT_SECONDS * SECOND_US), power_off)

        def terminate(execution_id: str) -> None:
            self.interrupted.add(execution_id)
            self.later(cleanup_us, lambda: self.end(execution_id, code, 15 if code is None else None))

        self.later(0, lambda: wait_for_jobs(self.world.now_us + STOP_TIMEOUT_US))
        self.give(events.Stopping(with_machine=True))
        for execution_id in self.processes:
            terminate(execution_id)

    def roll_back(self, disk: Disk) -> None:
        """Restart the agent with an older copy of the disk, which it treats as current."""
        self.crash()
        self.world.rolled_back = True
        self.disk = copy.deepcopy(disk)
        self.start()

    def copy_of(self, other: Host) -> None:
        """Give this machine a copy of the current data directory of `other`."""
        self.world.rolled_back = self.is_copy = True
        self.disk = copy.deepcopy(other.disk)
        self.node_id, self.name, self.starts_taken = other.node_id, other.name, other.starts_taken

    def wipe(self) -> None:
        """Put in an empty disk. The next agent has the same name but a new node id."""
        assert self._agent is None
        if not self.is_copy:
            self.world.lost_disks[self.node_id] = self.disk
        self.is_copy, self.recovery = False, 0
        self.disk = Disk()
        self.node_id = f"{self.world.random.getrandbits(128):032x}"
        self.starts_taken = 0

    def _seen_gone(self, other: Host) -> None:
        if self._agent is None and not self.world.is_cut(self, other) and not self.world.is_cut(other, self):
            other.give(events.PeerGone(self.node_id))

    def pause(self, for_us: int) -> None:
        """Freeze the agent, like SIGSTOP. Messages that arrive meanwhile wait in its sockets."""
        self.paused_until_us = self.world.now_us + for_us
        self.world.later(for_us, self._end_pause)

    def _end_pause(self) -> None:
        if not self.paused_until_us or self.world.now_us < self.paused_until_us:
            return
        self.paused_until_us = 0
        self.world.local.disturb(self)
        backlog, self.backlog = self.backlog, []
        for event in backlog:
            self.give(event)
        self.give(events.Woke())

    def wake_up(self) -> None:
        """End a pause early, like SIGCONT."""
        if not self.is_asleep:
            self.paused_until_us = min(self.paused_until_us, self.world.now_us)
            self._end_pause()

    @property
    def is_asleep(self) -> bool:
        return self.sleep.since_us is not None

    def suspend(self, for_us: int | None = None, *, offline_us: int = 0) -> None:
        """Freeze the agent and its processes until `resume`, or for `for_us`. The machine leaves the network without
        notifying its peers. Messages that have already arrived wait in its sockets."""
        self.sleep.begin()
        self.paused_until_us, since_us = NEVER_US, self.world.now_us
        self.world.unplugged[self] = NEVER_US
        if for_us is not None:
            self.world.later(for_us, lambda: self.resume(offline_us) if self.sleep.since_us == since_us else None)

    def resume(self, offline_us: int = 0) -> None:
        """End the sleep, if any. The network returns after `offline_us`."""
        if not self.is_asleep:
            return
        self.sleep.end()
        self.world.unplugged[self] = self.world.now_us + offline_us
        self.wake_up()

    def later(self, delay_us: int, act: Callable[[], None]) -> None:
        """Schedule an action. It is dropped if the agent stops or restarts first."""
        incarnation = self.incarnation

        def if_alive() -> None:
            if self.incarnation == incarnation:
                act()

        self.world.later(delay_us, if_alive)

    # events and effects

    def give(self, event: Event) -> None:
        if self._agent is None:
            return
        if self.paused_until_us:
            self.backlog.append(event)
            assert len(self.backlog) <= BACKLOG_MAX, f"17: {len(self.backlog)} events wait at {self.name}"
            return
        self.world.events += 1
        fence = self.agent.runner.fencing.fence
        wanted = self.agent.handle(event, self.now())
        self.world.watch(self)
        for effect in wanted:
            if isinstance(effect, effects.Persist):
                self.world.check_rows(self.agent, effect.rows)
            elif isinstance(effect, effects.Respond):
                self.world.made_from[effect.call_id] = self.agent.state.applied[0]
        if self.world.events % SAMPLE_EVERY == 0:
            self.world.check_samples()
        self.world.check_fence(event, fence, wanted)
        self.perform(wanted)
        if isinstance(event, events.Persisted) and self._agent is not None:
            self.durable = max(self.durable, event.n)
            ready = [one for one in self.held if getattr(one, "after", 0) <= self.durable]
            self.held = [one for one in self.held if getattr(one, "after", 0) > self.durable]
            self.perform(ready)
        self._check_queues()
        self.set_wake()

    def _check_queues(self) -> None:
        """17: every queue of this agent is bounded."""
        if self._agent is None:
            return
        runner, term = self.agent.runner, self.agent.leadership.term
        waiting = {
            "effects": len(self.held),
            "groups of rows": len(self.unwritten),
            "results": len(runner._records._outbox),
            "deadlines": len(runner._deadlines),
            "due times": len(runner._queue._due),
            "remembered": len(runner._seen),
            "to be forgotten": len(runner._records._forgettable),
        }
        if term is not None:
            waiting["orders"] = len(term._dispatch._pending)
            waiting["repetitions"] = len(term._dispatch._resend)
            waiting["unsent"] = len(term._dispatch._unsent)
            locks = term._scheduler.waiting._obstacles.locks
            waiting["runs that want a lock"] = max(len(locks._wanted), sum(map(len, locks._waiting.values())))
        assert max(waiting.values()) <= WAITING_MAX, f"17: at {self.name} wait {waiting}"
        if self.agent.ledger.leads:
            for one in self.agent.ledger._replication._progress.values():
                assert len(one.in_flight) <= IN_FLIGHT_MAX, f"17: {len(one.in_flight)} appends are on their way"
        if term is not None:
            specs = term._dispatch._specs.keys()
            assert specs <= self.agent.state.open_of.keys(), f"17: the leader keeps Specs of what is over: {specs}"

    def set_wake(self) -> None:
        if self._agent is None or self.paused_until_us:
            return
        now = self.now()
        self.wake_us = self.world.now_us + max(20, self.agent.next_wakeup(now) - now.boot_us)
        if self.wake_us < self.waking_us:
            self._queue_wake()

    def _queue_wake(self) -> None:
        due_us = self.waking_us = self.wake_us

        def wake() -> None:
            if self.waking_us != due_us:
                return  # an earlier wake-up has replaced this one
            self.waking_us = NEVER_US
            if self.paused_until_us:
                return  # `_end_pause` wakes the agent after the pause
            if self.wake_us > due_us:
                self._queue_wake()
            else:
                self.give(events.Woke())

        self.later(due_us - self.world.now_us, wake)

    def perform(self, wanted: list[Effect]) -> None:
        for effect in wanted:
            if self._agent is None:
                return
            if self.world.crash_chance and self.world.random.random() < self.world.crash_chance:
                self.world.crashes += 1
                self.crash()
                return
            if getattr(effect, "after", 0) > self.durable:
                self.held.append(effect)
            else:
                self.do(effect)

    def do(self, effect: Effect) -> None:  # noqa: C901, PLR0912 - one case per kind of effect
        world = self.world
        if world.tap is not None and world.tap(self, effect):
            return
        match effect:
            case effects.Persist():
                # When a member leaves, one turn may open and close an execution, so `watch` never sees it open.
                world.intended.update(row.execution.id for row in effect.rows if isinstance(row, ExecutionRow))
                self._persist(effect.n, lambda: self.disk.write(effect.rows))
            case effects.InstallSnapshot():
                assert self.arrived is not None
                snapshot, offered = self.arrived, self.disk.offered

                def install() -> None:
                    world.happened["snapshot"] += 1
                    self.disk.offered = offered  # another snapshot may have arrived since
                    self.disk.install(snapshot)

                self._persist(effect.n, install)
            case effects.Send():
                world.send(self, effect.to, effect.message)
            case effects.Publish(message=messages.Heartbeat() | messages.Pulse()) if self.sleep.has_resumed():
                self.later(0, lambda: self.give(events.Resumed()))  # like `Mesh.publish`
            case effects.Publish():
                world.publish(self, effect.topic, effect.message)
            case effects.SendSnapshot():
                world.send_snapshot(self, effect)
            case effects.SendJoinRequest():
                world.send_join_request(self, effect)
            case effects.Connect():
                self.connected = effect
                self.known = {one.node_id: one for one in effect.members}
            case effects.StartOver():
                self._agent = None
                # The data is quarantined (recovery/quarantine.py). Without it the agent must not vote under its old id.
                self.wipe()
                self.incarnation += 1
                self.later(100_000, self.start)
            case effects.Respond():
                world.answers[effect.call_id] = effect.outcome
                world.check_answer(self, effect.call_id, effect.outcome)
            case effects.StartProcess():
                self.launch(effect.launch)
            case effects.CancelProcess():
                self.barriers.cancel(effect.execution_id)
            case effects.AdoptProcess():
                self.later(50, lambda: self.adopt(effect.execution_id, rebooted=effect.rebooted))
            case effects.SignalProcess():
                world.sleep_rules.check_timeout(self, effect.execution_id)
                self.sleep.later(1000, lambda: self.end(effect.execution_id, None, 15))
            case effects.Alarm():
                assert effect.code != "amnesia" or world.rolled_back, f"a disk is accused that forgot nothing: {effect}"
                assert effect.code != "clock_wrong" or world.clocks_turned, f"a right clock is called wrong: {effect}"
                assert effect.code != "rows_differ" or world.differ, f"5: like rows are said to differ: {effect}"
                world.alarms[effect.code] += 1
            case effects.Deliver():
                original = next((one for one in world.notified if one.id == effect.message.id), effect.message)
                assert original == effect.message, "a message that is sent again says something else"
                world.notified.append(effect.message)
                self.later(DELIVERY_US, lambda: self.give(events.Delivered(effect.message.id, SendResult())))
            case effects.ListContainers():
                self._list_containers(effect.node_id)
            case effects.LogLine():
                self.log.append(f"{effect.text}: {effect.machine}")
            case effects.ForgetProcess():
                pass
            case effects.Halt():
                assert self._agent is not None
                if self.agent.is_copy:
                    assert world.rolled_back, f"an agent is taken for a copy: {effect.why}"
                else:
                    assert world.halts is not None, effect.why
                    world.halts[self.name] = effect.why
                self.crash()
            case _:
                assert world.etcd is not None, f"there is no etcd for {effect}"
                assert self.uses_etcd, f"{self.name} contacts etcd without the setting"
                Request(world.etcd, self, effect).start()

    def _list_containers(self, node_id: str) -> None:
        """Ask a host for its containers, like runtime/peers/containers.py."""
        asked = self.world.by_node(node_id)
        delay_us, listing = round(LISTING_SECONDS * SECOND_US), MachineContainers(node_id, error="no response")
        if asked is not None and asked.is_up and not self.world.is_cut(self, asked):
            asked.listings += 1
            names = {name: [one for one in asked.containers if one == name] for name in asked.containers}
            response = events.ContainersListed(node_id, MachineContainers(asked.name, names, starting=asked.starting))
            self.later(asked.listing_us, lambda: self.give(response))
            if asked.listing_us <= delay_us:
                return
        self.later(delay_us, lambda: self.give(events.ContainersListed(node_id, listing)))

    def _persist(self, n: int, write: Callable[[], None]) -> None:
        """Queue a write. There is one writer, and all that is queued during a commit forms its next group."""
        self.unwritten.append((n, write))
        if not self.writing:
            self._commit()

    def _commit(self) -> None:
        group, self.unwritten = self.unwritten, []
        self.writing = True
        delay = self.world.random.choice(self.commit_us)
        if self.slow_disk:
            delay = self.world.random.choice((50_000, 400_000, 1_500_000))
        if self.hanging_disk:
            delay = self.world.random.randrange(2 * SECOND_US, 5 * SECOND_US)
        if delay >= SLOW_COMMIT_US:
            self.world.local.disturb(self, delay)

        def durable() -> None:
            self.writing = False
            for _, write in group:
                write()
            if self.world.crash_chance and self.world.random.random() < self.world.crash_chance:
                self.crash()  # the rows are durable, but the agent dies before it learns that
                return
            if self.unwritten:
                self._commit()
            self.give(events.Persisted(group[-1][0]))

        self.later(delay, durable)

    # processes

    def launch(self, launch: Launch) -> None:
        assert self.disk.execution_state(launch.execution_id) == "starting", (
            "8: a start that was not written down as one"
        )
        if 0 < launch.deadline_boot_us <= self.now().boot_us:
            self.later(300, lambda: self.give(events.ProcessCancelled(launch.execution_id)))
            return
        self.holding.add(launch.execution_id)
        self.barriers.break_chance = 0.05 if self.world.crash_chance else 0.0
        if not self.barriers.spawn(launch):
            self.spawn(launch.execution_id, launch.env)
        self._check_slots(launch.execution_id)

    def _check_slots(self, launched: str) -> None:
        busy = self.holding & (self.processes.keys() | self.barriers.waiting.keys())
        assert len(busy) <= self.slots, f"17: {len(busy)} processes of {self.name} in {self.slots} slots"
        if launched in busy and len(busy) > self.slots - self.slots // 8:
            records = self.world.latest_records
            same_job = [one for one in busy if records[one].uid == records[launched].uid]
            assert same_job == [launched], f"44: {launched} takes a kept slot of {self.name}, although its job has one"

    def spawn(self, execution_id: str, env: dict[str, str] | None) -> None:
        world = self.world
        world.starts[execution_id] += 1
        assert world.starts[execution_id] == 1, f"6: {execution_id} started twice"
        world.check_start(self, execution_id, env or {})
        world.pids += 1
        self.processes[execution_id] = Process(
            world.pids, (env or {}).get("MESHCRON_RUN", ""), self.now().boot_us // 10_000
        )
        pid = world.pids
        self.later(
            300,
            lambda: self.give(
                events.ProcessStarted(execution_id, pid, self.now().boot_us // 10_000, self.now().wall_us)
            ),
        )
        code, lasts = world.conditions.started(self, execution_id) or (0, world.lasts_us)
        if not lasts:
            code = 0 if world.random.random() < 0.8 else 1
            lasts = world.random.choice((500, 2_000, 800_000, 4 * SECOND_US))
        self.sleep.later(lasts, lambda: self.end(execution_id, code, None))

    def end(self, execution_id: str, code: int | None, signal: int | None) -> None:
        if self.processes.pop(execution_id, None) is None:
            return
        ending = Ending(
            exit_code=code,
            signal=signal,
            finished_wall_us=self.now().wall_us,
            output_tail=self.world.process_output,
            output_bytes=len(self.world.process_output),
            output_truncated=False,
        )
        self.ended[execution_id] = ending
        self.world.local.ended(self, execution_id)
        self.world.conditions.ended(execution_id, code)
        problem = self.world.conditions.output_problem()
        why = MACHINE_RESTARTED if execution_id in self.interrupted else ""
        self.later(400, lambda: self.give(events.ProcessEnded(execution_id, ending, why=why, output_problem=problem)))

    def adopt(self, execution_id: str, *, rebooted: bool) -> None:
        if self.barriers.adopt(execution_id):
            return
        if execution_id in self.processes:
            self.holding.add(execution_id)
            process = self.processes[execution_id]
            self.give(events.ProcessStarted(execution_id, process.pid, process.start, self.now().wall_us))
        elif execution_id in self.ended:
            why = MACHINE_RESTARTED if execution_id in self.interrupted else ""
            self.give(events.ProcessEnded(execution_id, self.ended[execution_id], self.now().wall_us, why))
        else:
            self.give(events.ProcessLost(execution_id, MACHINE_RESTARTED if rebooted else NO_EXIT_STATUS))


class Cluster:
    """The simulated machines, network and virtual time of one seed, with the invariant checks."""

    def __init__(self, seed: int, timing: Timing = SHORT, *, on_etcd: bool = False, unasked: int = UNASKED) -> None:
        self.random = random.Random(seed)
        self.seed = seed
        self.happened: Counter[str] = Counter()
        """Counts the situations that seeds should cover. A test checks that they occur."""
        self.timing = timing
        self.unasked = unasked
        """The protocol to which newly started agents raise the cluster. A lower one stands for an old release."""
        self.now_us = BOOT_US
        self.hosts: list[Host] = []
        self.weather = NetworkFaults()
        self.wire: Callable[[Host], None] = lambda _host: None
        """A hook that gives a new machine its network cards, for seeds that have more networks than one LAN."""
        self.rewired = 0
        """How often any machine's network cards changed."""
        self.dns: dict[str, str] = {}
        """Addresses by name."""
        self.cuts: set[tuple[Host, Host]] = set()
        """(source, target) pairs whose messages are dropped, in that direction only."""
        self.unplugged: dict[Host, int] = {}
        """Until when each machine that has slept has no network."""
        self.tcp: TcpLinks | None = None
        """If set, these links carry the messages: cuts and packet loss delay them, and nothing is reordered."""
        self.etcd = Etcd(self, seeded_rng(seed, "etcd")) if on_etcd else None
        """If set, the machines that may vote use it as their ledger. `cuts` and `weather` do not affect it."""
        self.crash_chance = 0.0
        self.crashes = 0
        self.silent_chance = 0.0
        """The chance that a crash is a power failure: no peer sees a connection closed or refused."""
        self.deaths = seeded_rng(seed, "deaths")
        self.conditions = Conditions(self, seeded_rng(seed, "conditions"))
        self.local = LocalStarts(self)
        self.sleep_rules = SleepRules(self)
        self.ordered: dict[str, int] = {}
        """The position of each execution in the order in which leaders ordered them, by id."""
        self.events = 0
        self.pids = 100
        self.starts: Counter[str] = Counter()
        self.handed_back: set[str] = set()
        """Executions that were replaced by one on another machine."""
        self.answers: dict[str, object] = {}
        self.alarms: Counter[str] = Counter()
        self.clocks_turned = False
        self.clock_rules: defaultdict[tuple[str, int], ClockRules] = defaultdict(ClockRules)
        """By cluster and generation."""
        self.halts: dict[str, str] | None = None
        """Why agents halted, by host name. None = a halt fails the test."""
        self.intended: set[str] = set()
        """Executions whose intent some agent has applied."""
        self.leaders: dict[tuple[str, int, int], str] = {}
        self.committed: dict[tuple[str, int, int], tuple[int, int]] = {}
        """The term and CRC of each applied entry, by cluster, generation and index."""
        self.digests: dict[tuple[str, int, int], int] = {}
        """The digest of the rows at each entry, from the first agent that applied it."""
        self.differ = False
        """Whether a test makes an agent produce different rows on purpose."""
        self.newest: dict[tuple[str, int], int] = {}
        """The index of the last entry that any agent has applied, by cluster and generation."""
        self.voting: dict[str, frozenset[str]] = {}
        """The voters of each cluster and generation, according to its leader."""
        self.cursors: dict[tuple[str, int], tuple[int, int]] = {}
        """Clock epoch and cursor of each job, by cluster."""
        self.hand_overs: dict[str, tuple[int, int]] = {}
        """The time of each cluster's last hand-over, and how long the next must wait."""
        self.taken_over: dict[str, int] = {}
        """By cluster: when the last hand-over was decided for which a TakeOver was sent."""
        self.tags: dict[str, dict[str, str]] = {}
        """The tags of every agent that ever ran, by node id."""
        self.folded: dict[tuple[str, int], int] = {}
        """The last entry whose records were checked, by cluster and generation."""
        self.records: dict[tuple[str, str, int], dict[str, Execution]] = {}
        """The newest record of each execution, by cluster, run and attempt, then by id."""
        self.followed: defaultdict[tuple[str, str, int], set[str]] = defaultdict(set)
        """Ids of the executions that another attempt may follow, by cluster, run and attempt. Only the first final
        status counts: the late result of a lost execution decides nothing."""
        self.latest_records: dict[str, Execution] = {}
        """The newest record of each execution, by id."""
        self.revisions: dict[tuple[str, str], int] = {}
        """The revision of the job for which the machines of each run were chosen, by cluster and run id."""
        self.probes: set[str] = set()
        """The checks that may overlap other runs: they precede a replacement, or the leader has given them up."""
        self.beside_sleepers: dict[str, set[str]] = {}
        """The node ids of the machines whose runs did not hold an execution back, because they slept at its order."""
        self.alone: set[str] = set()
        """Ids of executions that must not overlap earlier runs: their job's concurrency is forbid, queue or replace."""
        self.of_standalone: set[str] = set()
        """Ids of the executions that the leader has ordered for a standalone job, such as retries."""
        self.locks: dict[str, str] = {}
        """The lock of each run and of each ordered execution, by id."""
        self.pruned: set[int] = set()
        """Uids of jobs whose history some agent has pruned."""
        self.chains: dict[tuple[str, int, int, int], int] = {}
        """The chain CRC of each checked entry, by cluster, generation, index and term."""
        self.folds: dict[tuple[str, int], tuple[Catalog, State]] = {}
        """A reference state for each cluster and generation, built by applying the log again."""
        self.acknowledged: dict[tuple[str, int], int] = {}
        """The newest acknowledged revision of each job."""
        self.deletable: set[str] = set()
        """Names of jobs that a client may have deleted."""
        self.batches: list[list[tuple[str, str]]] = []
        """The random batches of writes, as (call id, idempotency key)."""
        self.asked: dict[str, commands.Command] = {}
        """The commands that were requested, by call id."""
        self.pausing = ""
        """The id of the last call to pause or unpause."""
        self.leavers: set[tuple[str, int | None]] = set()
        """Members whose removal was acknowledged, as `_removal_key` describes them."""
        self.answered: dict[tuple[str, int, str], int] = {}
        """The index that each agent had applied when it made its last response, by cluster, generation and node id. A
        client that got the response must never read an older state from that agent."""
        self.made_from: dict[str, int] = {}
        """The applied index when each response was made, by call id. The response is sent once that index is durable;
        entries applied meanwhile may still be lost."""
        self.healed_us = self.healed_steps = 0
        """When the quiet phase began, and how often the clocks had stepped by then."""
        self.settled_wall_us = 0
        """A wall time of the leader in the quiet phase. Every tick due until then is decided and finished."""
        self.votes: dict[tuple[str, str, int], str] = {}
        """The candidate that each voter voted for, by cluster, voter and term. A restart must not change it."""
        self.late_us: dict[str, int] = {}
        """How long after its tick each execution started, in true time."""
        self.rolled_back = False
        """Whether a test gave a machine an older or copied disk. Only then may a follower be accused of amnesia."""
        self.again_max: dict[int, tuple[int, int]] = {}
        """By uid: the last attempt that may be repeated after a failure, and after a loss. Each is the maximum over all
        definitions of the job."""
        self.lost_disks: dict[str, Disk] = {}
        """The contents of wiped disks, by node id. They may have acknowledged an entry just before."""
        self.home = ""
        """The cluster that gets all requests once it is in use. A new agent whose join requests get no response forms
        its own cluster, and joins this one later. A request to that other cluster would keep the two from ever merging.
        """
        self.lasts_us = 0
        """How long every process runs before it succeeds; 0 = the seed decides."""
        self.process_output = ""
        """The output of every simulated process."""
        self.notified: list[notices.Message] = []
        """Every notification that was sent to a receiver. The receiver responds to each after DELIVERY_US."""
        self.tap: Callable[[Host, Effect], bool] | None = None
        """A test's hook that sees every effect before it is performed. Returning True drops the effect."""
        self.hold: Callable[[Host, Host, messages.Message], bool] | None = None
        """A test's hook that holds messages back. They stay in `hung` until `release`."""
        self.hung: list[Callable[[], None]] = []
        self._queue: list[tuple[int, int, Callable[[], None]]] = []
        self._order = 0
        self._nodes: dict[str, Host] = {}

    # building

    def add(self, tags: dict[str, str] | None = None, *, can_vote: bool = True, priority: int = 100) -> Host:
        host = Host(self, len(self.hosts), tags or {"role": "web"}, can_vote=can_vote, priority=priority)
        self.hosts.append(host)
        self.wire(host)
        return host

    def by_node(self, node_id: str) -> Host | None:
        known = self._nodes.get(node_id)
        if known is None or known.node_id != node_id:  # a wiped machine has a new node id
            self._nodes = {host.node_id: host for host in self.hosts if not host.is_copy}
            known = self._nodes.get(node_id)
        return known

    def leader(self) -> Host | None:
        """The leader with the highest generation and term. If `home` is set, only that cluster counts."""
        leading = [
            (host, host.agent)
            for host in self.hosts
            if host.is_up and host.agent.leading and host.agent.cluster == (self.home or host.agent.cluster)
        ]
        best = max(leading, key=lambda one: (one[1].generation, one[1].ledger.term), default=(None, None))
        return best[0]

    # time

    @property
    def true_wall_us(self) -> int:
        """The time on a wall clock that is always right."""
        return START_WALL_US + self.now_us - BOOT_US

    def later(self, delay_us: int, act: Callable[[], None]) -> None:
        self._order += 1
        heapq.heappush(self._queue, (self.now_us + delay_us, self._order, act))

    def run_for(self, seconds: float) -> None:
        until = self.now_us + int(seconds * SECOND_US)
        while self._queue and self._queue[0][0] <= until:
            self.now_us, _, act = heapq.heappop(self._queue)
            act()
        self.now_us = until

    def run_until(self, condition: Callable[[], bool], seconds: float) -> bool:
        until = self.now_us + int(seconds * SECOND_US)
        while self.now_us < until:
            if condition():
                return True
            self.run_for(0.05)
        return condition()

    # network

    def _delay_us(self) -> int:
        if self.weather.straggle and self.random.random() < self.weather.straggle:
            return self.random.randrange(1, self.weather.straggle_us)
        return self.random.randrange(*self.weather.delay_us)

    def is_unplugged(self, host: Host) -> bool:
        return self.unplugged.get(host, 0) > self.now_us

    def is_cut(self, source: Host, target: Host) -> bool:
        """Whether no packet gets from one machine to another."""
        if self.unplugged and (self.is_unplugged(source) or self.is_unplugged(target)):
            return True
        return (source, target) in self.cuts

    def _passes(self, source: Host, target: Host) -> bool:
        return not self.is_cut(source, target) and self.random.random() >= self.weather.loss

    def use_tcp(self) -> None:
        """Carry messages over TCP-like links from now on (tcp.py)."""
        self.tcp = TcpLinks(self, seeded_rng(self.seed, "tcp"))

    def _carry(self, source: Host, target: Host, message: messages.Message, *, published: bool = False) -> None:
        cluster = source.connected.cluster if source.connected else ""
        generation = source.connected.generation if source.connected else 0
        sender, receiver = source.node_id, target.node_id

        def arrive() -> None:
            if not target.is_up or target.connected is None or target.connected.cluster != cluster:
                return  # each message names its cluster: those of another one are dropped
            if target.node_id != receiver or sender not in target.known:
                return  # a machine with a new disk has new keys
            if generation == target.connected.generation:
                heard = normalized_heartbeat(message) if isinstance(message, messages.Heartbeat) else message
                target.give(events.MessageReceived(sender, heard))
            elif generation > target.connected.generation:
                target.give(events.HigherGeneration(sender, generation))

        if self.tcp is not None:
            assert self.hold is None, "`hold` would reorder the messages of a connection"
            self.tcp.send(source, target, arrive, published=published)
            return
        copies = 2 if self.weather.duplicate and self.random.random() < self.weather.duplicate else 1
        for _ in range(copies):
            if not self._passes(source, target):
                continue
            if self.hold is not None and self.hold(source, target, message):
                self.hung.append(arrive)
            else:
                self.later(self._delay_us(), arrive)

    def release(self) -> None:
        """Deliver the messages that were held back, even if their receiver has restarted since."""
        hung, self.hung = self.hung, []
        for at, arrive in enumerate(hung):
            self.later(100 + at, arrive)

    def send(self, source: Host, to: str, message: messages.Message) -> None:
        named = [host for host in self.hosts if host.node_id == to]
        target = next((host for host in named if host is source or source.reaches(host)), None)
        self.check_message(source, to, message)
        if target is source:
            source.later(5, lambda: source.give(events.MessageReceived(source.node_id, message)))
        elif target is not None:
            self._carry(source, target, message)

    def publish(self, source: Host, topic: str, message: messages.Message) -> None:
        self.check_message(source, "", message)
        self.check_published(message)
        for target in self.hosts:
            if target is source or not target.is_up or target.connected is None:
                continue
            if source.node_id not in target.connected.dial or not target.reaches(source):
                continue
            if topic in {HEARTBEATS, ALL} or topic in {
                tag_topic(*tag) for tag in target.agent.known.effective_tags.items()
            }:
                self._carry(source, target, message, published=True)

    def machine_at(self, source: Host, host: str) -> Host | None:
        """Return the machine that `source` reaches at an address or a DNS name."""
        return machine_at(self.dns.get(host, host), source, self.hosts)

    def announce(self, host: Host) -> None:
        """Simulate mDNS: this host and the others discover each other after a delay."""
        for other in self.hosts:
            if other is host or not other.is_up or not (host.has_mdns and other.has_mdns):
                continue
            if not address_seen(host, other):
                continue
            for one, another in ((host, other), (other, host)):
                self._until_found(one, another, another.ports, self.random.randrange(1_000, 300_000))

    def _until_found(self, one: Host, another: Host, ports: tuple[int, int, int], delay_us: int) -> None:
        """Repeat the mDNS query until a response gets through. The response lists every address."""

        def hear() -> None:
            if not another.is_up or another.ports != ports:
                return
            if self.is_cut(another, one) or self.is_cut(one, another):
                self._until_found(one, another, ports, 2 * SECOND_US)
            else:
                for card in another.cards:
                    one.give(events.Found(card.address, ports[0], another.node_id))

        one.later(delay_us, hear)

    def send_join_request(self, source: Host, effect: effects.SendJoinRequest) -> None:
        """Send a join request. Each has its own connection and handshake, and times out after PROBE_TIMEOUT_US."""

        def at_gate() -> None:
            target = self.machine_at(source, effect.host)
            if target is None or not target.is_up or target.ports[0] != effect.port:
                return
            if target.paused_until_us or not self._passes(source, target):
                return
            hello = seen_at(effect.hello, address_seen(source, target))
            response = target.agent.answer(hello, target.now())
            target.give(events.HelloHeard(hello))

            def back() -> None:
                if self._passes(target, source):
                    source.give(events.JoinResponded(effect.host, effect.port, response))

            if (delay_us := self._delay_us()) < PROBE_TIMEOUT_US:
                source.later(delay_us, back)

        if (delay_us := self._delay_us()) < PROBE_TIMEOUT_US:
            source.later(delay_us, at_gate)

    def send_snapshot(self, source: Host, effect: effects.SendSnapshot) -> None:
        target = self.by_node(effect.to)
        catalog = source.disk.catalog()
        begun_us = self.now_us

        def done(arrived: bool) -> None:
            source.give(events.SnapshotSent(effect.to, arrived))

        def arrive() -> None:
            index, term, crc = (int(part) for part in catalog.meta["applied"].split())
            if target is None or not target.is_up or not self._passes(source, target):
                if self.now_us - begun_us > STALLED_US:
                    done(arrived=False)
                else:
                    source.later(SECOND_US, arrive)
                return
            snapshot = events.SnapshotArrived(source.node_id, effect.term, index, term, crc, catalog)
            target.arrived = snapshot
            target.disk.offered = executions, omitted, index
            target.give(snapshot)
            source.later(1000, lambda: done(arrived=True))

        executions, omitted = dict(source.disk.executions), dict(source.disk.omitted)
        source.later(self.random.randrange(2_000, 50_000), arrive)

    def split(self, *groups: list[Host]) -> None:
        """Cut every link between hosts of different groups."""
        for group in groups:
            for host in group:
                for other in self.hosts:
                    if other not in group and other is not host:
                        self.cuts |= {(host, other), (other, host)}

    def split_around(self, bridge: list[Host], one: list[Host], other: list[Host]) -> None:
        """Make overlapping partitions: the two sides do not hear each other, but the hosts in `bridge` hear both."""
        assert not set(bridge) & {*one, *other}
        for near in one:
            for far in other:
                self.cuts |= {(near, far), (far, near)}

    def heal(self) -> None:
        self.cuts.clear()
        self.weather = NetworkFaults()
        self.crash_chance = 0.0
        for host in self.hosts:
            host.slow_disk = host.hanging_disk = False
            if not host.is_asleep:
                self.unplugged.pop(host, None)
        if self.etcd is not None:
            self.etcd.heal()

    # client requests

    def ask(self, command: commands.Command, call_id: str = "", key: str = "") -> str:
        """Send a command to the leader, if there is one. Returns the call's id."""
        call = self._call(command, call_id, key)
        leader = self.leader()
        if leader is not None:
            leader.give(call)
        return call.call_id

    def ask_together(self, *calls: tuple[commands.Command, str]) -> list[str]:
        """Send commands, each with its idempotency key, to the leader as one batch. Returns the calls' ids."""
        batch = tuple(self._call(command, "", key) for command, key in calls)
        leader = self.leader()
        if leader is not None:
            leader.give(events.ProposedBatch(batch))
        return [call.call_id for call in batch]

    def _call(self, command: commands.Command, call_id: str, key: str) -> events.Proposed:
        self._order += 1
        call_id = call_id or f"call-{self._order}"
        self.asked[call_id] = command
        if isinstance(command, commands.SetPaused):
            self.pausing = call_id
        return events.Proposed(call_id, command, key)

    # invariants

    def forget_entries(self) -> None:
        """Let the invariants accept another log from now on, because every copy of the last entries was destroyed."""
        for seen in (self.leaders, self.committed, self.digests, self.newest, self.cursors, self.folded, self.chains):
            seen.clear()
        self.folds.clear()
        self.clock_rules.clear()
        self.records.clear()

    def _cluster_and_generation(self, agent: Agent) -> tuple[str, int]:
        """The cluster and generation of an agent's log. On etcd, an agent applies the log before it is a member."""
        if agent.cluster or not agent.state.cluster or self.etcd is None or self.etcd.head is None:
            return agent.cluster, agent.generation
        return agent.state.cluster, self.etcd.head.generation

    def watch(self, host: Host) -> None:
        """Check the invariants that must hold after each event on a host."""
        agent = host.agent
        life = self._cluster_and_generation(agent)
        if agent.ledger.leads and life[0]:
            key = *life, agent.ledger.term
            assert self.leaders.setdefault(key, host.node_id) == host.node_id, f"1: two leaders in term {key[2]}"
            raft = agent.ledger._raft
            if not host.uses_etcd and (raft.term, raft.rosters[-1][0]) > host.checked_roster:
                self._check_rosters(raft, host.checked_roster)
                host.checked_roster = raft.term, raft.rosters[-1][0]
        applied = agent.state.applied
        if applied[0] != host.checked_index and life[0]:
            host.checked_index = applied[0]
            self._check_read(host)
            first = applied[0] > self.newest.get(life, 0)
            known = self.committed.setdefault((*life, applied[0]), applied[1:])
            if first:
                self.newest[life] = applied[0]
                self._watch_state(agent)
            self.intended.update(agent.state.open)
            assert known == applied[1:], f"4: entry {applied[0]} was committed twice, differently"
            digest = agent.digest.at(applied[0])
            same = not digest or self.digests.setdefault((*life, applied[0]), digest) == digest
            assert same or self.differ, f"5: entry {applied[0]} came to other rows on {host.name}"
            agent.check()
            if host.uses_etcd:
                self._check_stored(agent)
            elif agent.ledger.leads:
                self._check_copies(agent, *applied[:2])
        if agent.ledger.commit_index > host.checked_commit:
            if agent.ledger.leads and not host.uses_etcd:
                self._check_copies(agent, agent.ledger.commit_index, agent.ledger.term)
            host.checked_commit = agent.ledger.commit_index
        if agent.standalone.holds:
            self.local.watch(host)

    @staticmethod
    def _check_rosters(raft: RaftState, checked: tuple[int, int]) -> None:
        """13: a leader changes one voter at a time, after an entry of its term and the previous roster are committed.
        This is checked at the proposal, because an overwritten roster is in no log at the end."""
        for before, (index, after) in pairwise(raft.rosters):
            if index < raft.first_index or (raft.term, index) <= checked:
                continue
            if not isinstance(entries.decode(raft.log.row(index).body), entries.Roster):
                continue  # a cluster is formed, or recovered
            assert raft.commit_index >= raft.first_index, f"13: no entry of term {raft.term} is committed"
            assert before[0] <= raft.commit_index, "13: who votes changes before the last change is committed"
            assert len(before[1] ^ after) == 1, "13: more than one voter changed at once"

    def _watch_state(self, agent: Agent) -> None:
        """Check a state against the earlier states. Called for the first agent that applies an entry."""
        state, cluster = agent.state, " ".join(map(str, self._cluster_and_generation(agent)))
        if agent.ledger.leads:
            voted, self.voting[cluster] = self.voting.get(cluster, frozenset()), agent.ledger.voters
            for gone in voted - agent.ledger.voters:
                host, member = self.by_node(gone), state.member_of(gone)
                dead = host is not None and not host.is_up and member is not None and not member.leaving
                self.happened["dead voter replaced"] += dead
        if state.hand_over != self.hand_overs.get(cluster, (0, 0)):
            last_us, hold_us = self.hand_overs.get(cluster, (0, 0))
            assert state.hand_over[0] >= last_us + hold_us, "15: two hand-overs within the hold-down"
            self.hand_overs[cluster] = state.hand_over
        self.local.committed(state)
        for uid, job in state.jobs.items():
            cursor = job.epoch, job.cursor_wall_us
            before = self.cursors.get((cluster, uid), cursor)
            assert cursor >= before, f"10: the cursor of job {job.job.name} fell from {before} to {cursor}"
            self.cursors[cluster, uid] = cursor
            retries, reruns = self.again_max.get(uid, (0, 0))
            again = RERUNS_MAX if job.job.on_lost == "rerun" else 0
            self.again_max[uid] = max(job.job.retries, retries), max(again, reruns)

    def check_rows(self, agent: Agent, rows: tuple[Row, ...]) -> None:
        """Check the execution records of each entry, on the first agent that applies it."""
        life, some, dropped = self._cluster_and_generation(agent), [], []
        first = 0
        for at, row in enumerate(rows):
            if isinstance(row, ExecutionRow):
                some.append(row.execution)
            elif isinstance(row, Drop) and row.table == "executions":
                dropped += row.keys
            elif isinstance(row, DropHistory):
                self.pruned.add(row.uid)
            elif isinstance(row, PendingRow):
                self.happened["waited for a lock"] += row.kind == "lock"
            elif isinstance(row, MetaRow) and row.key == "applied":
                index, found, some = int(row.value.split()[0]), some, []
                if index > self.folded.get(life, 0):
                    self.folded[life] = index
                    self.clock_rules[life].follow(agent.state, rows[first:at])
                    for execution in found:
                        self._check_move(agent, execution, dropped)
                        self._check_record(agent, execution)
                dropped, first = [], at

    def _check_move(self, agent: Agent, execution: Execution, dropped: list[str]) -> None:
        """6: an execution that is replaced by another of its run has not started, and never will."""
        known = self.records.get((agent.state.cluster, execution.run_id, execution.attempt), {})
        for old in known.keys() & dropped if dropped and execution.id not in known else ():
            if known[old].is_check or not known[old].start_by_cluster_us:
                self.probes.add(old)
                del known[old]  # a check, or the record of a run that has waited
                continue
            assert not self.starts[old], f"6: {old} has started, and moves to {execution.agent}"
            self.happened["handed back"] += 1
            self.handed_back.add(old)
            del known[old]

    def _stays(self, agent: Agent, execution: Execution) -> bool:
        """Whether an attempt may stay on the agent of the previous attempt despite the job's tags: the job was edited
        in between, and the leader has not heard that agent, so it does not know the agent's tags."""
        before = self.records.get((agent.state.cluster, execution.run_id, execution.attempt - 1), {}).values()
        edited = any(one.node_id == execution.node_id and one.revision != execution.revision for one in before)
        leads = agent.leadership.term
        return edited and not (leads and any(one.node_id == execution.node_id for one in leads._intents.candidates))

    def _check_tags(self, agent: Agent, execution: Execution) -> None:
        """7: an execution is ordered only on a machine with the job's tags. One that waits for its offline machine is
        checked when it is ordered, because the job may be edited meanwhile."""
        job = None if is_named_run(execution.run_id) else agent.state.definition(execution.uid, execution.revision)
        for key, value in ((job.tags if job is not None else None) or {}).items():
            wanted = value.partition(":")[0]
            actual = execution.agent if key == HOST_TAG else self.tags[execution.node_id].get(key)
            assert actual == wanted or self._stays(agent, execution), (
                f"7: {execution.run_id} runs on {execution.agent}, no {key}={wanted}"
            )

    def _note_exclusion(self, state, ordered: Execution) -> None:
        """An execution has the concurrency policy of its job, and its lock unless that has changed during the run."""
        if (job := state.definition(ordered.uid, ordered.revision)) is None:
            return
        if job.concurrency != "allow":
            self.alone.add(ordered.id)
            if not runs_anywhere(job) or HOST_TAG in (job.tags or ()):
                self.beside_sleepers[ordered.id] = set(state.asleep)
        if job.standalone:
            self.of_standalone.add(ordered.id)
        if self.locks.setdefault(ordered.run_id, job.lock) != job.lock:
            self.locks[ordered.run_id] = ""
        self.locks[ordered.id] = self.locks[ordered.run_id]
        if ordered.is_check and state.replaces_late(job):
            self.probes.add(ordered.id)

    def _check_record(self, agent: Agent, execution: Execution) -> None:
        """Check that the execution's agent matches the job's tags (7), and that the attempt is allowed (12)."""
        known = self.records.setdefault((agent.state.cluster, execution.run_id, execution.attempt), {})
        opens = execution.id not in known and not execution.status.final
        is_ordered = execution.status is Status.ARMED and execution.start_by_cluster_us > 0
        if is_ordered and (opens or not known[execution.id].start_by_cluster_us):
            self._check_tags(agent, execution)
            self.ordered[execution.id] = len(self.ordered)
            self.conditions.ordered(agent, execution)
            self.sleep_rules.ordered(agent.state, execution)
            self._note_exclusion(agent.state, execution)
        ends = execution.status.final and (execution.id not in known or not known[execution.id].status.final)
        if self.etcd is not None and execution.reason == "recovered":
            ends = True  # a result that only etcd had before its restore is lost, and the run may be repeated
        if ends:
            self.sleep_rules.check_end(execution)
        known[execution.id] = self.latest_records[execution.id] = execution
        if execution.is_check and execution.status.final:
            self.probes.add(execution.id)
        most_attempts = self.again_max.get(execution.uid, (1 << 62, 1 << 62))[execution.status is Status.LOST]
        badly = execution.status in {Status.FAILED, Status.TIMEOUT, Status.LOST} and execution.stop != "kill"
        if ends and badly and execution.attempt <= most_attempts:
            self.followed[agent.state.cluster, execution.run_id, execution.attempt].add(execution.id)
        never_started = execution.status is Status.SKIPPED and execution.reason.startswith("late")
        if never_started and agent.state.protocol >= Change.WAITING_RUNS:  # its machine runs it later
            self.followed[agent.state.cluster, execution.run_id, execution.attempt].add(execution.id)
        if not opens:
            return
        job = agent.state.definition(execution.uid, execution.revision)
        first_revision = self.revisions.setdefault((agent.state.cluster, execution.run_id), execution.revision)
        for value in ((job.tags if job is not None else None) or {}).values():
            most = value.partition(":")[2]
            targets = {one.node_id for one in known.values()}
            is_chosen = (
                execution.attempt == 1 and not is_named_run(execution.run_id) and execution.revision == first_revision
            )
            enough = not most or not is_chosen or len(targets) <= int(most)
            assert enough, f"7: {execution.run_id} is for {len(targets)} agents, wanted are {most}"
        if execution.attempt == 1:
            return
        over = len(self.followed[agent.state.cluster, execution.run_id, execution.attempt - 1])
        begun = sum(one.due_cluster_us > 0 for one in known.values())
        assert begun <= over, (
            f"12: {begun} times attempt {execution.attempt} of {execution.run_id}, {over} before it allow one"
        )

    def check_samples(self) -> None:
        """The periodic check: each log agrees with all entries seen so far, and each state follows from its log."""
        holders = [(host, host.agent) for host in self.hosts if host.is_up and host.agent.is_replica]
        for host, agent in sorted(holders, key=lambda one: one[1].state.applied[0]):
            life, rows = (agent.cluster, agent.generation), host.disk.log
            for index in range(max(1, host.disk.last_index - SAMPLED_ENTRIES), host.disk.last_index + 1):
                if index in rows:
                    crc = self.chains.setdefault((*life, index, rows[index].term), rows[index].crc)
                    assert crc == rows[index].crc, f"3: entry {index} of term {rows[index].term} differs on {host.name}"
            if host.build is Agent:
                self._check_replay(agent, life)

    def _check_replay(self, agent: Agent, life: tuple[str, int]) -> None:
        log, state = agent.ledger._raft.log, agent.state
        if life not in self.folds and log.base_index == 0:
            self.folds[life] = Catalog(fresh := State.load(Disk().load())), fresh
        if life not in self.folds:
            return
        catalog, ours = self.folds[life]
        if not log.base_index <= ours.applied[0] <= state.applied[0]:
            return
        for index in range(ours.applied[0] + 1, state.applied[0] + 1):
            row = log.row(index)
            catalog.apply(Committed(index, row.term, row.crc, entries.decode(row.body)))
        other = differing_fields(ours, state)
        assert not other or self.differ, f"5: up to entry {state.applied[0]} the log comes to other {other}"

    def _check_copies(self, agent: Agent, index: int, term: int) -> None:
        """4: an entry that a leader has committed or acted on is on a majority of disks at this moment."""
        voters = agent.ledger.voters
        disks = [
            *self.lost_disks.items(),
            *((host.node_id, host.disk) for host in self.hosts),
        ]  # a copy has the same id
        holders = {node_id for node_id, disk in disks if node_id in voters and _holds(disk, index, term)}
        assert 2 * len(holders) > len(voters), f"4: entry {index} is committed, {len(holders)} disks hold it"

    def _check_stored(self, agent: Agent) -> None:
        """4: on etcd, every entry that an agent applies was committed in etcd. A recovery is exempt: it applies the
        log of its own disk, and then writes the result to etcd."""
        assert self.etcd is not None
        stored = self.etcd.has_stored(agent.state.cluster, *agent.state.applied) or agent.leadership.is_recovering()
        assert stored, f"4: entry {agent.state.applied[0]} is applied, but etcd never had it"

    def check_answer(self, host: Host, call_id: str, outcome: object) -> None:
        """14: an agent that acknowledges a write shows it in all later reads."""
        assert host.is_up
        if isinstance(outcome, Exception):
            return
        agent = host.agent
        self.answered[agent.cluster, agent.generation, host.node_id] = self.made_from[call_id]
        is_tagged = isinstance(self.asked.get(call_id), commands.AssignTags)
        going = {self._removal_key(outcome)} if isinstance(outcome, Member) and not is_tagged else set()
        self.leavers |= going
        self.check_pause_and_removals(host, call_id, going)
        if not isinstance(outcome, commands.JobResponse) or outcome.view.job.name in self.deletable:
            return
        uid, revision = outcome.view.uid, outcome.view.revision
        held = agent.state.jobs.get(uid)
        if held is None and outcome.view.job.ephemeral:
            return  # its run has ended before the response was sent
        assert held is not None, f"14: {host.name} says that job {outcome.view.job.name} is written"
        assert held.revision >= revision, f"14: {host.name} says that revision {revision} is written"
        key = outcome.view.job.name, uid
        self.acknowledged[key] = max(revision, self.acknowledged.get(key, 0))

    def _removal_key(self, member: Member) -> tuple[str, int | None]:
        """Return the node id and the member number that a removal ends. None means every number.

        An agent that has not learned of its admission is still a new agent with the key. It keeps sending join
        requests, and may be admitted again under a new number.
        """
        host = self.by_node(member.node_id)
        is_joining = host is not None and host.is_up and not host.agent.runner.fencing.cluster
        return member.node_id, member.number if is_joining else None

    def check_pause_and_removals(self, host: Host, call_id: str, going: set[tuple[str, int | None]]) -> None:
        """14: acknowledged removals are in the state, and so is an acknowledged pause unless another was requested."""
        state, asked = host.agent.state, self.asked.get(call_id)
        if isinstance(asked, commands.SetPaused) and call_id == self.pausing and not asked.tag:
            assert state.paused == asked.paused, f"14: {host.name} says that paused={asked.paused} is written"
        staying = (one for one in state.members.values() if not one.leaving)
        stay = [one.name for one in staying if going & {(one.node_id, one.number), (one.node_id, None)}]
        assert not stay, f"14: {host.name} says that {stay} are on their way out"

    def _check_read(self, host: Host) -> None:
        """14: an agent's state includes every write that it has acknowledged, even after a restart. The check is off
        once a disk was rolled back, because such an agent cannot be trusted."""
        agent = host.agent
        least = self.answered.get((agent.cluster, agent.generation, host.node_id), 0)
        here = agent.state.applied[0]
        assert here >= least or self.rolled_back, f"14: {host.name} reads {here}, and has answered for {least}"

    def check_message(self, source: Host, to: str, message: messages.Message) -> None:
        """Check that a message is true, claims only what is durable, and is not too large."""
        agent = source.agent
        assert_fits(message)
        assert agent is not None
        match message:
            case ledger_messages.Vote():
                self._vote(source, message.term, source.node_id)
            case ledger_messages.VoteReply(granted=True):
                self._vote(source, message.term, to)
            case ledger_messages.Appended(ok=True):
                held = max(_durable_index(source.disk), source.disk.left.get(message.term, 0))
                assert message.match_index <= held, f"{source.name} acknowledges {message.match_index}, holds {held}"
            case messages.RunAck():
                taken = {ack.execution_id for ack in message.acks if ack.state == "accepted"}
                assert taken <= source.disk.taken, f"{source.name} accepts before it is written down"
            case ledger_messages.TakeOver():
                self._check_hand_over(agent, source.node_id)
            case messages.Run():
                for order in message.orders:
                    assert order.execution_id in self.intended, f"8: {order.execution_id} is ordered before its commit"
            case _:
                pass

    @staticmethod
    def check_published(message: messages.Message) -> None:
        """Check that published orders reveal only ids, even to a subscriber of every topic."""
        if isinstance(message, messages.Run):
            names = {name for order in message.orders for name in order.env or ()} - {"MESHCRON_WOKEN"}
            assert not names, "a run's parameters are published"
            assert not message.specs, "a job's command is published"

    def _check_hand_over(self, agent: Agent, leader: str) -> None:
        """15: each hand-over has its own entry and respects the hold-down, unless the leader must step down."""
        member = agent.state.member_of(leader)
        if member is None or member.leaving or not member.can_vote or not agent._settings.can_vote:
            return
        if any(host.node_id == leader and SOMETIMES_OFFLINE in host.facts for host in self.hosts):
            return
        at_us, last_us = agent.state.hand_over[0], self.taken_over.get(agent.cluster, -HOLD_DOWN_MAX_US)
        assert at_us, "15: an heir is told, and nothing was decided"
        assert at_us >= last_us + members.HOLD_DOWN_US, "15: heirs are told twice within a hold-down"
        self.taken_over[agent.cluster] = at_us

    def _vote(self, source: Host, term: int, to: str) -> None:
        assert source.is_up
        voted = self.votes.setdefault((source.agent.cluster, source.node_id, term), to)
        assert voted == to, f"2: {source.name} votes twice in term {term}"
        ballot = source.disk.ballot
        durable = ballot.term > term or (ballot.term == term and ballot.voted_for == to)
        assert durable, f"2: {source.name} votes in term {term} before the vote is durable"

    @staticmethod
    def check_fence(event: Event, fence: ledger_messages.Fence, wanted: list[Effect]) -> None:
        """9: an order of an old leader changes nothing: no execution is accepted, stopped or killed."""
        if not isinstance(event, events.MessageReceived):
            return
        if not isinstance(event.message, messages.Run | messages.Stop) or event.message.fence >= fence:
            return
        written = [row for one in wanted if isinstance(one, effects.Persist) for row in one.rows]
        fencing = [one for one in (*written, *wanted) if isinstance(one, SeenRow | effects.SignalProcess)]
        assert not fencing, f"9: an order of {event.message.fence} is obeyed"

    def check_start(self, host: Host, execution_id: str, env: dict[str, str]) -> None:
        """Check that a starting execution has a committed intent, and overlaps no run that excludes it."""
        assert execution_id in self.intended, f"8: {execution_id} starts without a committed intent"
        assert execution_id not in self.handed_back, f"6: {execution_id} was handed back and starts"
        execution = self.record(execution_id)
        assert execution is None or execution.status is not Status.SKIPPED, (
            f"P2: {execution_id} was {execution.reason} and starts"
        )
        if "MESHCRON_SCHEDULED_AT" in env:
            scheduled = datetime.fromisoformat(env["MESHCRON_SCHEDULED_AT"]).timestamp()
            self.late_us[execution_id] = self.true_wall_us - int(scheduled) * SECOND_US
        self.local.check_start(host, self.latest_records[execution_id])
        running = [self.latest_records[other_id] for other in self.hosts for other_id in other.processes]
        self.sleep_rules.check_start(host, self.latest_records[execution_id], running)
        for other_run in (one for one in running if not self.probes & {one.id, execution_id}):
            self.check_overlap(self.latest_records[execution_id], other_run)
            self.check_locks(self.latest_records[execution_id], other_run)

    def check_overlap(self, one: Execution, other: Execution) -> None:
        """16: a run is decided only while its job has no open run, unless the job allows overlap. So two runs overlap
        only if the first was recorded as lost, and no leader could know that it still runs or waits for a slot.
        Each holder of a standalone job applies the rule only to its own runs, and so does a machine that sleeps."""
        if one.node_id != other.node_id and (is_of_a_holder(one) or is_of_a_holder(other)):
            return
        first, second = sorted((one, other), key=lambda execution: self.ordered[execution.id])
        if first.uid != second.uid or first.run_id == second.run_id or second.id not in self.alone:
            return
        is_exempt = second.id in self.of_standalone or first.node_id in self.beside_sleepers.get(second.id, ())
        if first.node_id != second.node_id and is_exempt:
            return
        if first.is_local and first.id not in self.alone and first.revision < second.revision:
            return  # the edit that forbids an overlap may not have reached the machine
        host = self.by_node(first.node_id) if first.is_local else None
        held = host.agent.standalone.holds.get(first.uid) if host and host.is_up else None
        if held and held.state.revision > second.revision and held.state.job.concurrency == "allow":
            return  # a later edit allows the overlap, and has reached the machine
        assert first.status is Status.LOST, f"16: {second.run_id} overlaps {first.run_id}, which is {first.status}"

    def check_locks(self, one: Execution, other: Execution) -> None:
        """19: two runs with the same lock overlap only if the run decided first was recorded as lost."""
        first, second = sorted((one, other), key=lambda execution: self.ordered[execution.id])
        lock = self.locks.get(first.id)
        if first.run_id == second.run_id or not lock or lock != self.locks.get(second.id):
            return
        why = f"19: {second.run_id} runs beside {first.run_id} in spite of lock {lock}, which is {first.status}"
        assert first.status is Status.LOST, why

    def record(self, execution_id: str) -> Execution | None:
        """Return the newest record of an execution that any agent has applied."""
        best: tuple[int, Execution] | None = None
        for host in self.hosts:
            found = None
            index = 0
            if host.is_up:
                index = host.agent.state.applied[0]
                found = host.agent.state.open.get(execution_id)
            written = host.disk.executions.get(execution_id)
            if found is None and written is not None and (not host.is_up or written.status.final):
                found = written  # not an open row that a running agent has closed: that row is stale
            if found is not None and (best is None or index > best[0]):
                best = index, found
        return best[1] if best else None

    def describe(self) -> str:
        lines = []
        for host in self.hosts:
            if not host.is_up:
                lines.append(f"{host.name} {host.node_id[:4]} down")
            else:
                agent = host.agent
                lines.append(
                    f"{host.name} {host.node_id[:4]} {agent.ledger.role} term {agent.ledger.term} "
                    f"commit {agent.ledger.commit_index}/{agent.ledger.last_index} voters "
                    f"{sorted(one[:4] for one in agent.ledger.voters)} cluster {agent.cluster[:4]} "
                    f"leader {agent.leader[:4]} failed {[one[:4] for one in agent.ring.failed]}"
                )
        if self.etcd is not None:
            lines.append(f"etcd: {self.etcd.leader}, {self.etcd.head}")
        return "\n".join(lines)
