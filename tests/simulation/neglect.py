"""A cluster that nobody looks at for months: simulated cores, each with the runtime's real watch for lasting problems.

The cores keep their pace, and the watches see a calendar that runs SCALE times as fast.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

from msgspec.structs import replace

from meshcron import spare_python
from meshcron.core import effects, events
from meshcron.domain import commands
from meshcron.domain.constants import DAY_US, HOUR_US, SECOND_US
from meshcron.domain.event_types import DEFAULT_EVENTS, MACHINE_EVENTS
from meshcron.domain.model import HOST_TAG
from meshcron.domain.notices import SOMETIMES_OFFLINE, Receiver, SendResult
from meshcron.errors import NoLeader
from meshcron.formats.messages import Call
from meshcron.runtime.certificates import Certificate, ServedCertificates
from meshcron.runtime.crashes import Crashes
from meshcron.runtime.reminders import watch
from meshcron.runtime.reminders.problems import own_report
from tests.simulation.cluster import Cluster
from tests.simulation.guide_home import TIMING
from tests.simulation.scenes import add_receiver, led, voters_are

STEP_HOURS = 3
"""The watches look at the clock this often."""

STEP_SECONDS = 0.5
SCALE = round(STEP_HOURS * 3600 / STEP_SECONDS)

MAIL = Receiver(kind="mail", to="me@example.org", on=DEFAULT_EVENTS + MACHINE_EVENTS)


class Machine:
    """A simulated host with the parts of the runtime that find and send lasting problems."""

    def __init__(self, site, name, *, can_vote, sleeps):
        self._site, self.directory = site, site.directory / name
        self.directory.mkdir()
        host = self.host = site.world.add({}, can_vote=can_vote)
        host.name, host.down_after_us = name, 2 * SECOND_US
        host.facts = {HOST_TAG: name} | ({SOMETIMES_OFFLINE: "true"} if sleeps else {})
        self.disk_warning, self.has_spare_python, self.certificates = "", False, ServedCertificates()
        self._boots = 0

    @property
    def is_on(self):
        return self.host.is_up and not self.host.is_asleep

    def boot(self):
        self._boots += 1
        self.host.start()
        self._start_runtime()

    def restart(self, *, is_clean):
        """Restart the agent so quickly that the cluster does not notice."""
        if is_clean:
            self._crashes.record_stop()
        self._start_runtime()

    def serve_certificate(self, *, days, days_left):
        end_us = self._site.wall_us + days_left * DAY_US
        validity = (end_us - days * DAY_US, end_us)
        self.certificates.api = Certificate(file=Path("cert.pem"), sha256="", validity_wall_us=validity)

    def _start_runtime(self):
        site = self._site
        self._crashes = Crashes(self.directory, f"boot {self._boots}")
        self._crashes.record_start(self._now())
        self.watch = watch.ProblemWatch(
            _ScaledAgent(self.host, site),
            self.directory,
            self,
            now=self._now,
            cluster_wall_us=lambda: site.wall_us,
            own_report=self._report,
            deliver=site.deliver,
            clear_error=site.clear_error,
        )

    def _now(self):
        return replace(self.host.now(), boot_us=self._site.hours * HOUR_US, wall_us=self._site.wall_us)

    def _report(self, now):
        disk = SimpleNamespace(warning=lambda: self.disk_warning)
        with patch.object(spare_python, "in_use", lambda: self.has_spare_python):
            return own_report(disk, self._crashes, self.certificates, now)

    async def ask(self, to, method, path, headers, body):
        leader = self._site[self._site.world.by_node(to).name]
        if not leader.is_on:
            raise NoLeader("timed out")
        call = Call(call_id="", method=method, path=path, headers=headers, payload=(body,))
        return await leader.watch.answer(self.host.node_id, call)


class _ScaledAgent:
    """A core that gets its own time in each query."""

    def __init__(self, host, site):
        self._host = host
        self.state = _ScaledState(host, site)

    def __getattr__(self, name):
        return getattr(self._host.agent, name)

    def is_led(self, _now):
        return self._host.agent.is_led(self._host.now())

    def is_heard(self, node_id, _now):
        return self._host.agent.is_heard(node_id, self._host.now())


class _ScaledState:
    """A catalog whose machines went offline at times of the fast calendar."""

    def __init__(self, host, site):
        self._host, self._site = host, site

    def __getattr__(self, name):
        return getattr(self._host.agent.state, name)

    @property
    def down(self):
        now_us, down = self._host.now().wall_us, self._host.agent.state.down
        return {name: self._site.wall_us - SCALE * (now_us - since_us) for name, since_us in down.items()}


class Site:
    """The machines, by name, and what their receivers get. There is a mail receiver `me`."""

    def __init__(self, directory, servers, *, sleepers=(), workers=()):
        self.directory, self.world, self.hours = directory, Cluster(7, TIMING), 0
        self.world.tap = self._deliver_alert
        self.results = defaultdict(SendResult)
        """How each receiver responds."""
        self.attempts = []
        """The day, receiver and text of each `setup`."""
        self._machines = {
            name: Machine(self, name, can_vote=name not in workers, sleeps=name in sleepers)
            for name in dict.fromkeys([*servers, *sleepers, *workers])
        }
        self._start_wall_us = self.world.hosts[0].now().wall_us
        for machine in self._machines.values():
            machine.boot()
            led(self.world, 30)
        voters_are(self.world, 3 if len(servers) == 3 else 1)
        add_receiver(self.world, "me", MAIL)

    def __getitem__(self, name):
        return self._machines[name]

    @property
    def wall_us(self):
        return self._start_wall_us + self.hours * HOUR_US

    def days_of(self, text="", receiver="me"):
        """The days on which a receiver was sent a message with this text."""
        return [day for day, name, reason in self.attempts if name == receiver and text in reason]

    def run_until_day(self, last, routine=lambda _day, _hour: None):
        async def run():
            while self.hours < 24 * last:
                routine(*divmod(self.hours, 24))
                awake = [machine for machine in self._machines.values() if machine.is_on]
                for machine in sorted(awake, key=lambda one: one.host.agent.leading):
                    await machine.watch.check_if_due()
                self.world.run_for(STEP_SECONDS)
                self.hours += STEP_HOURS

        asyncio.run(run())

    async def deliver(self, message, _receiver):
        self.attempts.append((self.hours // 24, message.receiver, message.notices[0].reason))
        return self.results[message.receiver]

    async def clear_error(self, receiver):
        if self.world.leader():
            self.world.ask(commands.ClearDeliveryError(receiver, ""))

    def _deliver_alert(self, host, effect):
        if isinstance(effect, effects.Deliver):
            delivered = events.Delivered(effect.message.id, self.results[effect.message.receiver])
            host.later(1000, lambda: host.give(delivered))
        return isinstance(effect, effects.Deliver)
