"""Debian machines with a real systemd on a private network."""

import email.policy
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

from tests.systemd.layers import SCRIPT

BRIDGE_ADDRESS = "10.77.0.254"


class Machine:
    """The machine mN, with the address 10.77.0.N."""

    shell = "bash"

    def __init__(self, machines, number, layers):
        self.machines = machines
        self.name = f"m{number}"
        self.address = f"10.77.0.{number}"
        self.mac = f"02:00:0a:4d:00:{number:02x}"
        self.layers = layers
        self.disk = machines.directory / self.name / "disk"
        """The files that the machine has written. Read them here while it is off or may be shutting down."""

    def attempt(self, command, stdin="", timeout=180):
        """Run a shell command as root, and return the completed process."""
        return self.machines.script("run", self.name, self.shell, "-c", command, stdin=stdin, timeout=timeout)

    def run(self, command, stdin="", timeout=180):
        """Run a shell command as root, and return its standard output. It must succeed."""
        done = self.attempt(command, stdin, timeout)
        assert done.returncode == 0, f"{self.name}: {command}: exit {done.returncode}\n{done.stdout}{done.stderr}"
        return done.stdout

    def json(self, command):
        return json.loads(self.run(command))

    def journal(self):
        """The agent's log."""
        return self.attempt("journalctl --no-pager -o cat -u meshcron").stdout

    def boot(self):
        done = self.machines.script("boot", self.name, ":".join(map(str, self.layers)))
        assert done.returncode == 0, done.stderr
        return self

    def power_off(self):
        done = self.machines.script("off", self.name)
        assert done.returncode == 0, done.stderr

    def set_link(self, state):
        """Connect the machine to the network ("up"), or disconnect it ("down"). It keeps running."""
        subprocess.run(["ip", "-n", self.machines.namespace, "link", "set", self.name, state], check=True)

    def suspend(self):
        """Disconnect the machine and stop its processes. Unlike in a real suspend, its monotonic clock continues."""
        self.set_link("down")
        self.machines.script("freeze", self.name, "1").check_returncode()

    def resume(self):
        self.machines.script("freeze", self.name, "0").check_returncode()
        self.set_link("up")

    def take_snapshot(self):
        """Copy the disk of the machine, which must be off."""
        subprocess.run(["cp", "-a", self.disk, self.disk.with_name("snapshot")], check=True)

    def roll_back(self):
        """Cut the power, and return the disk to its snapshot. As on a real disk, the directories keep their inodes."""
        self.power_off()
        snapshot = self.disk.with_name("snapshot")
        for path in sorted(self.disk.rglob("*"), reverse=True):
            if path.is_symlink() or not path.is_dir():
                path.unlink()
            elif not (snapshot / path.relative_to(self.disk)).is_dir():
                path.rmdir()
        subprocess.run(["cp", "-aT", snapshot, self.disk], check=True)

    def destroy(self):
        """Power the machine off, and delete its disk."""
        self.power_off()
        shutil.rmtree(self.machines.directory / self.name)


class Webhook:
    """An HTTP server on the bridge that records each request. It outlives every machine."""

    url = f"http://{BRIDGE_ADDRESS}:8000/hook"

    def __init__(self, namespace, file):
        self.file = file
        file.touch()
        server = Path(__file__).with_name("webhook_server.py")
        command = ["ip", "netns", "exec", namespace, sys.executable, server, BRIDGE_ADDRESS, file]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE)
        with self.process.stdout:
            assert self.process.stdout.readline() == b"listening\n"

    def requests(self):
        """The path and the body of each request so far."""
        return [json.loads(line) for line in self.file.read_text().split("\n")[:-1]]

    def received(self):
        """The JSON bodies of all requests so far."""
        return [json.loads(body) for _, body in self.requests()]

    def close(self):
        self.process.kill()
        self.process.wait()


class MailServer:
    """An SMTP server on the bridge that stores each mail. It outlives every machine."""

    url = f"smtp://{BRIDGE_ADDRESS}:2525"

    def __init__(self, namespace, directory):
        self.directory = directory
        server = ["-m", "aiosmtpd", "-n", "-l", f"{BRIDGE_ADDRESS}:2525", "-c", "aiosmtpd.handlers.Mailbox", directory]
        self.process = subprocess.Popen(["ip", "netns", "exec", namespace, sys.executable, *server])

    def received(self):
        """The subject and the text of each mail so far, oldest first."""
        files = sorted(self.directory.glob("new/*"), key=lambda file: file.stat().st_mtime)
        mails = (email.message_from_bytes(file.read_bytes(), policy=email.policy.default) for file in files)
        return [(str(mail["Subject"]), mail.get_body("plain").get_content()) for mail in mails]

    def close(self):
        self.process.kill()
        self.process.wait()


class Machines:
    """The machines of one test. Leaving the context removes them."""

    def __init__(self, directory, bare_layers, package_layers):
        self.directory = directory
        self.bare_layers = bare_layers
        self.package_layers = package_layers
        self.all = []
        self._webhook = None
        self._mail_server = None

    def __enter__(self):
        done = self.script("bridge")
        assert done.returncode == 0, done.stderr
        self.namespace = done.stdout.strip()
        return self

    def __exit__(self, *_):
        for server in filter(None, (self._webhook, self._mail_server)):
            server.close()
        for machine in self.all:
            self.script("freeze", machine.name, "0")
            print(f"---- journal of {machine.name}\n{machine.journal()[-8000:]}")  # pytest shows it after a failure
        self.script("remove", timeout=None)  # on a slow disk, it takes minutes to delete the images of containers

    def script(self, *arguments, stdin="", timeout=180):
        environment = os.environ | {"MACHINES": str(self.directory)}
        command = [SCRIPT, *arguments]
        return subprocess.run(
            command, env=environment, input=stdin, capture_output=True, text=True, timeout=timeout, check=False
        )

    def add(self, *extra_layers):
        """Boot a fresh Debian machine. It has the checkout in /src."""
        self.all.append(Machine(self, len(self.all) + 1, [*extra_layers, *self.bare_layers]))
        return self.all[-1].boot()

    def add_with_package(self):
        """Boot a machine on which pip has installed meshcron into /opt/meshcron. Nothing else is set up."""
        return self.add(*self.package_layers)

    @property
    def webhook(self):
        self._webhook = self._webhook or Webhook(self.namespace, self.directory / "webhook.log")
        return self._webhook

    @property
    def mail_server(self):
        self._mail_server = self._mail_server or MailServer(self.namespace, self.directory / "mail")
        return self._mail_server
