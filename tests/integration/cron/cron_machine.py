"""A private machine on which Debian's cron, with its PAM configuration, and an agent run the same crontabs."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.integration.agent.real_agent import RealAgent, environment, wait_for
from tests.netns.network import why_not

CRON = Path("/usr/local/lib/debian-cron")
"""The files of Debian's package cron. .ci/packages unpacks it here, because installing it would start the daemon."""

MOUNT = """set -e
mount --bind "$0/spool" /var/spool; mount --bind "$0/run" /run; mount --bind "$0/etc" /etc
mount -t overlay -o "lowerdir=$0/sbin:/usr/sbin" overlay /usr/sbin
ip link set lo up; exec "$@"
"""

SYSTEMD = {"INVOCATION_ID": "0123abcd", "JOURNAL_STREAM": "8:4711", "LANG": "C", "STATE_DIRECTORY": "/var/lib/x"}
"""Variables that systemd gives to both cron and the agent, and that jobs must not inherit."""

USERS = {"root": 0, "alice": 4001, "homeless": 4002}


class CronMachine:
    """A private /etc, /run, /var/spool and network, in which cron, the agent and commands run.

    Each mail becomes a file `out/mail.PID`.
    """

    def __init__(self, root: Path, *options: str, wrapper: Sequence[str] = ()) -> None:
        """The agent gets `options`, and `wrapper` starts it."""
        self.root = root
        for name in ("etc/cron.d", "spool/cron/crontabs", "run", "out", "home/root", "home/alice"):
            (root / name).mkdir(parents=True)
        for directory in (root, *root.rglob("*")):
            directory.chmod(0o777 if directory.name == "out" else 0o755)
        for name in ("pam.d", "security", "alternatives"):
            shutil.copytree(f"/etc/{name}", root / "etc" / name, symlinks=True)
        shutil.copy("/etc/ld.so.cache", root / "etc")
        shutil.copy(CRON / "etc/pam.d/cron", root / "etc/pam.d")
        self.write("etc/passwd", "".join(f"{x}:x:{n}:{n}::{root}/home/{x}:/bin/bash\n" for x, n in USERS.items()))
        self.write("etc/shadow", "".join(f"{name}:*:19000:0:99999:7:::\n" for name in USERS))
        self.write("etc/group", "root:x:0:\nalice:x:4001:\nweb:x:4100:alice,root\ndb:x:4101:alice\ncrontab:x:4102:\n")
        self.write("etc/hosts", f"127.0.0.1 localhost {os.uname().nodename}\n")
        self.write(
            "sbin/sendmail", f"#!/bin/sh\ncat >{root}/out/new.$$; mv {root}/out/new.$$ {root}/out/mail.$$\n", 0o755
        )
        (root / "sbin/cron").symlink_to(CRON / "usr/sbin/cron")
        self._unshare = ["unshare", "--mount", "--net", "--propagation", "private", "sh", "-c", MOUNT, str(root)]
        as_service = ["setpriv", "--clear-groups", "sh", "-c", 'umask 077; exec "$@"', "sh"]
        self.agent = RealAgent(
            root / "data",
            "--run-as=alice",
            "--run-as=homeless",
            *options,
            before=[*self._unshare, *wrapper, *as_service],
        )

    def write(self, name: str, text: str, mode: int = 0o644) -> None:
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)
        (self.root / name).chmod(mode)

    def use_pam_of_debian_13(self, umask: str = "") -> None:
        """Debian 13 adds pam_umask, and builds it with the option `usergroups` as the default."""
        self.append("etc/pam.d/common-session-noninteractive", "session optional pam_umask.so usergroups\n")
        self.write("etc/login.defs", f"UMASK {umask}\n" if umask else "")

    def append(self, name: str, text: str) -> None:
        with (self.root / name).open("a") as file:
            file.write(text)

    def write_crontab(self, user: str, text: str) -> None:
        """Install a user's crontab with the owner and mode that cron requires."""
        self.write(f"spool/cron/crontabs/{user}", text, 0o600)
        os.chown(self.root / "spool/cron/crontabs" / user, USERS[user], 4102)

    @contextmanager
    def cron(self) -> Iterator[subprocess.Popen[bytes]]:
        """Run cron as its systemd unit does."""
        args = [*self._unshare, "env", "--default-signal", "/usr/sbin/cron", "-f"]
        with subprocess.Popen(args, env=SYSTEMD | {"PATH": "/usr/sbin:/usr/bin"}, umask=0o022) as cron:
            try:
                yield cron
            finally:
                cron.kill()

    def meshcron(self, *args: str) -> str:
        return self.run(sys.executable, "-m", "meshcron", *args)

    def api(self, method: str, path: str, body: object = None) -> str:
        options = ["-X", method, "-H", f"Authorization: Bearer {self.agent.token}"]
        options += ["--json", json.dumps(body)] if body else []
        return self.run("curl", "-fsS", "--noproxy", "*", *options, self.agent.url + path)

    def result(self, job: str) -> dict[str, Any]:
        """Wait for the end of a job's only execution, and return its record."""

        def ended() -> list[dict[str, Any]]:
            return [
                each
                for each in json.loads(self.api("GET", f"/v1/jobs/{job}/executions"))
                if each["exit_code"] is not None or each["reason"]
            ]

        wait_for(ended, f"the result of {job}", 60)
        return ended()[0]

    def run(self, *command: str) -> str:
        """Run a command beside the agent, and return its output."""
        assert self.agent.process is not None
        args = ["nsenter", "--mount", "--net", f"--target={self.agent.process.pid}", *command]
        env = environment(MESHCRON_DATA_DIR=str(self.agent.directory), PATH=f"{CRON}/usr/bin:{os.environ['PATH']}")
        done = subprocess.run(args, env=env, capture_output=True, text=True, check=False, timeout=120)
        assert done.returncode == 0, done
        return done.stdout


@contextmanager
def cron_machine(*options: str, wrapper: Sequence[str] = ()) -> Iterator[CronMachine]:
    """A machine for one test. Skips the test without cron or without the privileges for namespaces."""
    if reason := why_not():
        pytest.skip(reason)
    if not CRON.exists():
        pytest.skip(f"needs Debian's package cron in {CRON}")
    with tempfile.TemporaryDirectory() as root:  # other users cannot enter pytest's directories
        machine = CronMachine(Path(root), *options, wrapper=wrapper)
        try:
            yield machine
        finally:
            if machine.agent.running:
                machine.agent.kill()
