"""Crontab lines that record who has run them in each minute, and what a test expects of them."""

import shlex
import time
from collections import Counter, defaultdict

from tests.integration.agent.real_agent import wait_for

CRON, MESHCRON, NOBODY = ["cron"], ["meshcron"], []
"""Who runs a line in one minute."""

FIRST_SECOND, LAST_SECOND = 5, 45
"""When in a minute a command may begin. cron has read its files before, and does not read them again meanwhile."""

SETUP = """set -e
echo '#!/bin/sh
runner=${MESHCRON_JOB:+meshcron}
echo $(($(date +%s) / 60)) $1 ${runner:-cron} $(id -un) >>/beats' >/bin/beat
echo '#!/bin/sh
sleep 1 # crontab compares the modification times in seconds
edited=$(sed -e "$EDIT" "$1") && echo "$edited" >"$1"' >/bin/editor-with-sed
touch /beats
chmod 666 /beats
chmod 755 /bin/beat /bin/editor-with-sed
"""


def lines(*labels, user=""):
    """A crontab with a minutely line for each label. The lines of a system crontab need a user."""
    return "".join(f"* * * * * {user}{' ' * bool(user)}beat {label}\n" for label in labels)


def editing(script, command="crontab -e"):
    """The command, with an editor that applies a script of sed."""
    return f"EDIT={shlex.quote(script)} EDITOR=/bin/editor-with-sed {command}"


def as_user(user, command):
    return f"su -l {user} -c {shlex.quote(command)}"


def jobs(machine, meshcron="meshcron"):
    """The jobs by the label of their line."""
    return {job["command"].split()[-1]: job for job in machine.json(f"{meshcron} ls --json")}


def needing_attention(machine, meshcron="meshcron"):
    return {label for label, job in jobs(machine, meshcron).items() if job["health"]["needs_attention"]}


def current_minute():
    return int(time.time() // 60)


class Minutes:
    """Changes who should run a line, and checks each minute that has begun since.

    A label such as `ben_kept` begins with the user who must run it. Leaving the context reports all differences at
    once, because each attempt takes minutes.
    """

    def __init__(self, *machines):
        self.machines = machines
        self.changes = defaultdict(list)
        """For each label: the minutes in which a command began and ended, and the runner from then on."""
        self.problems = []
        for machine in machines:
            machine.run(SETUP)
        self.checked = current_minute()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        assert not self.problems, "\n".join(self.problems)

    def expect(self, what, actual, expected):
        if actual != expected:
            self.problems.append(f"{time.strftime('%X')} {what}: {actual!r}, not {expected!r}")
            print("PROBLEM", self.problems[-1], flush=True)

    def run(self, machine, command, stdin="", *, fails=False, **runners):
        """Run a command, after which these lines have these runners. Returns all that it prints."""
        if not FIRST_SECOND <= time.time() % 60 <= LAST_SECOND:
            time.sleep((FIRST_SECOND - time.time()) % 60)
        began = current_minute()
        done = machine.attempt(f"exec 2>&1; {command}", stdin, timeout=600)
        print(f"{time.strftime('%X')} {machine.name}# {command}\n{done.stdout}", flush=True)
        self.expect(f"{command} failed", bool(done.returncode), fails)
        for label, runner in runners.items():
            self.changes[label].append((began, current_minute(), runner))
        return done.stdout

    def next(self):
        """Wait for the runs of the next minute, and check all minutes up to it."""
        time.sleep(60 - time.time() % 60 + FIRST_SECOND)
        now = current_minute()
        while self._differences(now) and time.time() % 60 < LAST_SECOND / 2:  # the host may be busy
            time.sleep(1)
        for difference in self._differences(now):
            self.expect(*difference)
        print(f"{time.strftime('%X')} checked", flush=True)
        self.checked = now

    def finish(self):
        """Check the next minute, and that no minute has got another run after its check."""
        self.next()
        time.sleep(FIRST_SECOND)
        counts = Counter((minute, label) for minute, label, *_ in self._beats())
        self.expect("doubled runs", [run for run, count in counts.items() if count > 1], [])
        self.expect("other users", {label for _, label, _, user in self._beats() if label.split("_")[0] != user}, set())

    def expect_pauses(self, machine, labels, meshcron="meshcron"):
        """The webhook has got one notification for each of these jobs so far, and no other about a job."""

        def notified():
            notices = (notice for message in machine.machines.webhook.received() for notice in message["notices"])
            return sorted((notice["job"], notice["occasion"]) for notice in notices if notice["job"])

        found = jobs(machine, meshcron)
        wait_for(lambda: len(notified()) >= len(labels) or time.time() % 60 > LAST_SECOND, "the notifications", 60)
        self.expect("notifications", notified(), sorted((found[label]["name"], "paused") for label in labels))

    def _beats(self):
        return [line.split() for one in self.machines for line in (one.disk / "beats").read_text().splitlines()]

    def _differences(self, now):
        ran = defaultdict(list)
        for minute, label, runner, _ in self._beats():
            ran[int(minute), label].append(runner)
        return [
            (f"{label} at {time.strftime('%X', time.localtime(minute * 60))}", ran[minute, label], allowed[-1])
            for minute in range(self.checked + 1, now + 1)
            for label in sorted({*self.changes, *(label for _, label in ran)})
            if ran[minute, label] not in (allowed := self._allowed(label, minute))
        ]

    def _allowed(self, label, minute):
        """There are two possible runners only if the minute began during a command."""
        allowed = [NOBODY]
        for began, ended, runner in self.changes[label]:
            if began < minute:
                allowed = [runner] if ended < minute else [*allowed, runner]
        return allowed
