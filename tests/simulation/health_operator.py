"""The operator of a health seed, who pauses, disables, kills and acknowledges. Each action is noted in real_work.py."""

from __future__ import annotations

from math import inf

from msgspec.structs import replace

from meshcron.domain import commands
from meshcron.domain.acknowledgment import Acknowledgment as Mark
from meshcron.domain.constants import INDEFINITE_US, SECOND_US
from meshcron.domain.model import HOST_TAG
from meshcron.service.seen import with_seen
from tests.simulation.real_work import Acknowledgment
from tests.simulation.scenes import ask, led
from tests.simulation.world import START_WALL_US


class Operator:
    """Acts at most every 10 seconds, between two ticks."""

    def __init__(self, home):
        self.home, self.world = home, home.world
        self.killed = set()
        self._later = []
        """The time and the function of each action to come. A function returns False to be called again."""

    def follow_up(self):
        due = [one for one in self._later if one[0] <= self.home.now]
        for one in due:
            if one[1]():
                self._later.remove(one)

    def act(self):
        home, rng = self.home, self.home.rng
        works = [home.works[name] for name in sorted(home.works)]
        work, chance = rng.choice(works), rng.random()
        if chance < 0.12:
            self.pause(work, rng.choice((10, 30, 60)))
        elif chance < 0.2:
            self.disable(work, rng.choice((10, 30, 60)))
        elif chance < 0.26:
            self.disable(home.works[rng.choice(("dump", "scan"))], rng.choice((30, 90)))
        elif chance < 0.28:
            self.expire(home.works["scan"])
        elif chance < 0.36:
            self.pause_machine(rng.choice(sorted(home.hosts)), rng.choice((10, 30, 60)))
        elif chance < 0.41 and "spare" in home.hosts and not home.leaving:
            self.remove("spare")
        else:
            self._look_after(works)

    def _look_after(self, works):
        """Deal with a job that is still running, or that needs attention."""
        home, rng = self.home, self.home.rng
        running = [one for one in works if one.on("", "")]
        red = [one for one in works if home.status(one.job.name).needs_attention]
        chance = rng.random()
        if red and chance < 0.3:
            self.acknowledge(work := rng.choice(red))
            if rng.random() < 0.5:
                self.kill(work)
        elif running and 0.3 <= chance < 0.5:
            self.kill(rng.choice(running))
        elif running and 0.5 <= chance < 0.6:
            self.pause_briefly(rng.choice(running), 80)

    def _edit(self, work, **changes):
        work.job = replace(work.job, **changes)
        assert isinstance(response := ask(self.world, commands.PutJob(work.job)), commands.JobResponse), response

    def _can_edit(self, work):
        """The offline machine of a standalone job would not learn of an edit."""
        return not (work.job.standalone and work.machines & self.home.offline.keys())

    def _can_stop(self, work):
        return self._can_edit(work) and not work.job.disabled and not work.job.paused_until and work.expires == inf

    def _stop(self, work, periods, seconds, **changes):
        """Change a job for a while, and note the period."""

        def undo():
            if not self._can_edit(work):
                return False
            self._edit(work, disabled=False, paused_until=0)
            periods[-1][1] = self.home.now
            return True

        periods.append([self.home.now, inf])
        self._edit(work, **changes)
        if seconds:
            self._later.append((self.home.now + seconds - 1, undo))
        else:
            undo()

    def pause(self, work, seconds):
        if self._can_stop(work):
            self._stop(work, work.paused, seconds, paused_until=INDEFINITE_US)
            self.world.happened["job paused" if seconds else "job paused between its times"] += 1

    def pause_briefly(self, work, seconds):
        """Pause a job and resume it at once, after each of its times."""
        until = self.home.now + seconds

        def repeat():
            self.pause(work, 0)
            return self.home.now > until

        self._later.append((self.home.now, repeat))

    def disable(self, work, seconds):
        if self._can_stop(work):
            self._stop(work, work.disabled, seconds, disabled=True)
            self.world.happened["job disabled"] += 1

    def expire(self, work):
        if self._can_stop(work):
            work.expires = int(self.home.now) + 1.5
            self._edit(work, expires_at_wall_us=START_WALL_US + int(work.expires * SECOND_US))
            self.world.happened["parent expired"] += 1

    def pause_machine(self, name, seconds):
        home, tag = self.home, f"{HOST_TAG}={name}"
        if name in (*home.offline, home.leaving) or any(end == inf for _, _, end in home.around.pauses):
            return

        def resume():
            if name in home.offline:
                return False
            ask(self.world, commands.SetPaused(paused=False, tag=tag))
            pause[2] = home.now
            return True

        home.around.pauses.append(pause := [name, home.now, inf])
        ask(self.world, commands.SetPaused(paused=True, tag=tag))
        self._later.append((home.now + seconds - 1, resume))
        self.world.happened["machine paused"] += 1

    def remove(self, name):
        self.home.leaving = name
        ask(self.world, commands.RemoveMember(name))
        self.world.happened["machine removed"] += 1
        for work in self.home.works.values():
            if name in work.machines:
                work.machines.remove(name)
                work.removed[name] = self.home.now

    def kill(self, work):
        for run in sorted({one.run for one in work.on("", "")}):
            work.disturbed = self.home.now
            self.killed.add(run)
            ask(self.world, commands.StopRun(run))

    def acknowledge(self, work):
        if not self._can_edit(work):
            return
        home, name = self.home, work.job.name
        saw_overdue = bool(home.status(name).overdue_wall_us)
        mark = Mark("", "operator", 0, 0, index=led(self.world).agent.state.applied.index)
        work.acknowledgments.append(Acknowledgment(home.now, saw_overdue, home.verdicts.alerted_units(name)))
        self._edit(work, metadata=with_seen(work.job, mark).metadata)
        self.world.happened["overdue job acknowledged" if saw_overdue else "failure acknowledged"] += 1
