"""A real etcd cluster on free loopback ports, with the faults that tests inject.

    with Etcd(tmp_path / "etcd", members=3) as etcd:
        start_agent("--ledger", etcd.url())
        etcd.leader().kill()

The fixture administers etcd with etcdctl, so it shares no code with meshcron's client. Both programs come from the
PATH (Debian: etcd-server and etcd-client). To test another version, put its directory first in the PATH.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket
import subprocess
import time
from base64 import b64decode
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Self

from tests.ports import HERE, free_ports
from tests.programs import required

PREFIX = "/meshcron"
USER = "meshcron"
PASSWORD = "correct horse battery staple"
ROOT_PASSWORD = "root of the test"

START_SECONDS = 60
"""The timeout for a member to start. It is generous because the machine may be busy."""

POLL_SECONDS = 0.05


class Certificates:
    """A private CA, and a server and a client certificate that it has signed.

    The client certificate has no common name, because etcd's JSON gateway rejects one if authentication is enabled.
    """

    def __init__(self, directory: Path) -> None:
        directory.mkdir(parents=True)
        self._directory = directory
        self.ca, self._ca_key = self._create("ca", "/CN=test CA")
        self.server, self.server_key = self.sign("server", "/O=etcd")
        self.client, self.client_key = self.sign("client", "/O=meshcron")

    def sign(self, name: str, subject: str, usage: str = "serverAuth,clientAuth") -> tuple[Path, Path]:
        """Create a certificate for 127.0.0.1, by default for servers and clients. Returns it and its key."""
        extensions = f"subjectAltName=IP:{HERE}", f"extendedKeyUsage={usage}", "basicConstraints=CA:FALSE"
        options = [argument for extension in extensions for argument in ("-addext", extension)]
        return self._create(name, subject, "-CA", self.ca, "-CAkey", self._ca_key, *options)

    def _create(self, name: str, subject: str, *options: str | Path) -> tuple[Path, Path]:
        certificate, key = self._directory / f"{name}.pem", self._directory / f"{name}.key"
        new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2".split()
        command = [*new, "-subj", subject, "-out", certificate, "-keyout", key, *options]
        subprocess.run(command, check=True, capture_output=True)
        return certificate, key


class Member:
    """One etcd process. Its output is in `log`."""

    def __init__(self, cluster: Etcd, name: str, port: int, peer_port: int) -> None:
        self._cluster = cluster
        self.name, self.port = name, port
        self.address = f"{cluster.host}:{port}"
        self.endpoint = f"{'https' if cluster.certificates else 'http'}://{self.address}"
        self.peer_url = f"http://{HERE}:{peer_port}"
        self.data = cluster.directory / name
        self.log = cluster.directory / f"{name}.log"
        self.process: subprocess.Popen[bytes] | None = None
        self.frozen = False

    @property
    def responsive(self) -> bool:
        return self.process is not None and not self.frozen

    def identity(self) -> list[str]:
        """The options that the server and `snapshot restore` have in common."""
        peers = ",".join(f"{one.name}={one.peer_url}" for one in self._cluster.members)
        return [
            f"--name={self.name}",
            f"--data-dir={self.data}",
            f"--initial-advertise-peer-urls={self.peer_url}",
            f"--initial-cluster={peers}",
        ]

    def start(self) -> None:
        """Start the process with the data that it had, unless it is running. `Etcd.wait_ready` waits for it."""
        if self.process:
            return
        command = [
            *self._cluster.before,
            "etcd",
            *self.identity(),
            f"--listen-peer-urls={self.peer_url}",
            f"--listen-client-urls={self.endpoint}",
            f"--advertise-client-urls={self.endpoint}",
            *self._cluster.options,
        ]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log, env=_environment())

    def kill(self) -> None:
        """Send SIGKILL and wait for the exit. Idempotent."""
        if self.process:
            self.process.kill()
            self.process.wait()
        self.process, self.frozen = None, False

    def freeze(self) -> None:
        """Send SIGSTOP, and wait until all threads have stopped. The kernel still accepts connections."""
        assert self.process
        self.process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        self.frozen = True

    def thaw(self) -> None:
        assert self.process
        self.process.send_signal(signal.SIGCONT)
        self.frozen = False

    def is_listening(self) -> bool:
        assert self.process
        assert self.process.poll() is None, f"etcd exited:\n{self.log.read_text()[-2000:]}"
        if self._cluster.before:  # its port is in another network namespace, where only etcdctl can reach it
            return True
        with socket.socket() as probe:
            return probe.connect_ex((HERE, self.port)) == 0


class Etcd:
    """An etcd cluster whose data is in `directory`. It runs inside a `with` block, or from `start` until `kill`.

    With `tls`, it requires a client certificate (see `certificates`). With `password`, it requires USER and the
    password in `password_file`; that user may access only keys that start with PREFIX. `options` are passed to each
    member, for example `--auth-token-ttl=1`. Changes to `self.options` apply at a member's next start.
    In a network namespace, `host` is its address, and `before` is the command prefix that enters it.
    """

    def __init__(
        self,
        directory: Path,
        members: int = 1,
        *,
        tls: bool = False,
        password: bool = False,
        quota_bytes: int = 0,
        options: Sequence[str] = (),
        host: str = HERE,
        before: Sequence[str] = (),
    ) -> None:
        required("etcd")
        directory.mkdir(parents=True, exist_ok=True)
        self.directory, self.host, self.before = directory, host, before
        self.certificates = Certificates(directory / "tls") if tls else None
        self.password_file = directory / "password" if password else None
        self._authenticating = False
        ports = free_ports([HERE], 2 * members)
        self.members = [Member(self, f"etcd{n + 1}", ports[2 * n], ports[2 * n + 1]) for n in range(members)]
        self.options = [f"--quota-backend-bytes={quota_bytes}", "--bcrypt-cost=4"]
        if members == 1:  # starts faster; a larger cluster keeps the default timers, so that load causes no election
            self.options += ["--heartbeat-interval=20", "--election-timeout=100"]
        if files := self.certificates:
            self.options += [f"--cert-file={files.server}", f"--key-file={files.server_key}"]
            self.options += [f"--trusted-ca-file={files.ca}", "--client-cert-auth"]
        self.options += options

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def url(self, prefix: str = PREFIX) -> str:
        """The value of meshcron's `ledger` setting."""
        scheme = "etcds" if self.certificates else "etcd"
        return f"{scheme}://{','.join(member.address for member in self.members)}{prefix}"

    # Processes

    def start(self) -> None:
        """Start all members that are not running, and wait until the cluster works."""
        for member in self.members:
            member.start()
        self.wait_ready()
        if self.password_file and not self._authenticating:
            self._enable_authentication(self.password_file)

    def kill(self) -> None:
        """Kill all members. Their data is kept."""
        for member in self.members:
            member.kill()

    def wait_ready(self) -> None:
        """Wait until each running member serves a linearizable read, which needs a quorum."""
        deadline = time.monotonic() + START_SECONDS
        for member in self.members:
            while member.responsive and not (member.is_listening() and self._serves(member)):
                assert time.monotonic() < deadline, f"etcd is not ready:\n{member.log.read_text()[-2000:]}"
                time.sleep(POLL_SECONDS)

    def leader(self) -> Member:
        """The member that is etcd's own leader. Waits for an election."""
        deadline = time.monotonic() + START_SECONDS
        while time.monotonic() < deadline:
            for one in self._json("endpoint", "status"):
                if one["Status"].get("leader") == one["Status"]["header"]["member_id"]:
                    return next(member for member in self.members if member.endpoint == one["Endpoint"])
            time.sleep(POLL_SECONDS)
        raise AssertionError("etcd has no leader")

    # Data

    def dump(self, prefix: str = "") -> dict[str, bytes]:
        """All keys that start with `prefix`, and their values."""
        found = self._json("get", "--prefix", prefix).get("kvs", [])
        return {b64decode(one["key"]).decode(): b64decode(one.get("value", "")) for one in found}

    def put(self, key: str, value: bytes) -> None:
        self.ctl("put", key, stdin=value)

    def delete(self, prefix: str) -> None:
        """Delete all keys that start with `prefix`."""
        self.ctl("del", "--prefix", prefix)

    def revision(self) -> int:
        """The current revision. It increases with every write."""
        return int(self._json("get", PREFIX)["header"]["revision"])

    def compact(self) -> None:
        """Discard all old revisions."""
        self.ctl("compact", "--physical", str(self.revision()))

    def fill_quota(self) -> None:
        """Write to a key outside PREFIX until etcd raises its NOSPACE alarm. Needs a `quota_bytes` of a few MB."""
        for _ in range(200):
            done = self._run("put", "/filler", stdin=b"x" * 1_000_000)
            if b"database space exceeded" in done.stderr:
                return
        raise AssertionError("the quota is not full after 200 MB")

    def free_quota(self) -> None:
        """Undo `fill_quota` with the steps that etcd's maintenance guide gives an operator."""
        self.delete("/filler")
        self.compact()
        self.ctl("defrag")
        self.ctl("alarm", "disarm")

    def save(self, file: Path) -> Path:
        """Take a backup of etcd."""
        self.ctl("snapshot", "save", str(file), members=self._responsive()[:1])
        return file

    def restore(self, file: Path) -> None:
        """Kill all members, replace their data with a backup from `save`, and start them."""
        self.kill()
        program = "etcdutl" if shutil.which("etcdutl") else "etcdctl"  # etcd 3.6 removed the command from etcdctl
        for member in self.members:
            shutil.rmtree(member.data)
            command = [program, "snapshot", "restore", str(file), *member.identity()]
            subprocess.run(command, check=True, capture_output=True, env=_environment())
        self.start()

    # etcdctl

    def ctl(self, *arguments: str, stdin: bytes = b"", members: Sequence[Member] = ()) -> str:
        """Run etcdctl as etcd's root user, by default against all running members. Returns its output."""
        done = self._run(*arguments, stdin=stdin, members=members)
        assert done.returncode == 0, f"etcdctl {' '.join(arguments)}: {done.stderr.decode()}"
        return done.stdout.decode()

    def _json(self, *arguments: str) -> Any:
        return json.loads(self.ctl(*arguments, "--write-out=json"))

    def _responsive(self) -> list[Member]:
        return [member for member in self.members if member.responsive]

    def _serves(self, member: Member) -> bool:
        return self._run("get", PREFIX, members=[member], seconds=2).returncode == 0

    def _run(
        self, *arguments: str, stdin: bytes = b"", members: Sequence[Member] = (), seconds: int = 30
    ) -> subprocess.CompletedProcess[bytes]:
        endpoints = ",".join(member.endpoint for member in members or self._responsive())
        assert endpoints, "no member of etcd is running"
        command = ["etcdctl", f"--endpoints={endpoints}", f"--dial-timeout={seconds}s", f"--command-timeout={seconds}s"]
        if files := self.certificates:
            command += [f"--cacert={files.ca}", f"--cert={files.client}", f"--key={files.client_key}"]
        if self._authenticating:
            command.append(f"--user=root:{ROOT_PASSWORD}")
        return subprocess.run(
            [*self.before, *command, *arguments], input=stdin, capture_output=True, env=_environment(), check=False
        )

    def _enable_authentication(self, password_file: Path) -> None:
        password_file.touch(0o600)
        password_file.write_text(f"{PASSWORD}\n")
        self.ctl("user", "add", f"root:{ROOT_PASSWORD}")
        self.ctl("user", "grant-role", "root", "root")
        self.ctl("user", "add", f"{USER}:{PASSWORD}")
        self.ctl("role", "add", USER)
        self.ctl("role", "grant-permission", USER, "--prefix", "readwrite", PREFIX)
        self.ctl("user", "grant-role", USER, USER)
        self.ctl("auth", "enable")
        self._authenticating = True


def _environment() -> dict[str, str]:
    """Only the PATH: etcd and etcdctl read endpoints, credentials and proxies from the environment."""
    return {"PATH": os.environ["PATH"]}
