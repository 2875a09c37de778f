"""A cluster of two: `server`, an ordinary agent with the only vote, and `guest`, the virtual machine."""

import os
import subprocess
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.integration.agent.real_agent import RealAgent, meshcron, wait_for
from tests.netns.network import Network, enter
from tests.systemd.machines import BRIDGE_ADDRESS, Webhook
from tests.vm import disk
from tests.vm.guest import SERIAL_PORT, SLOW_SECONDS, Guest

GATE_PORT = 7000

LINKS = f"""link add br0 up address 02:00:0a:4d:00:fe type bridge mcast_snooping 0
address add {BRIDGE_ADDRESS}/24 broadcast + dev br0
link add keep0 up master br0 type veth peer name keep1
link set keep1 up
tuntap add tap0 mode tap
link set tap0 up master br0
"""
"""The `ip` commands that build the network. The link keep0 keeps the bridge's carrier up while the guest is off."""

CONFIGURATION = f"""join = ["{BRIDGE_ADDRESS}:{GATE_PORT}"]
no_mdns = true
timing = "slow"
sometimes_offline = true
when_idle = "systemctl suspend --check-inhibitors=yes"
idle_after = "20s"
"""


@contextmanager
def private_network():
    """Move this thread, and so all that it starts, into a new network namespace. Yields the name of the namespace."""
    network = Network("vm")
    with Path("/proc/thread-self/ns/net").open() as original:
        try:
            network.start()
            network.add_bare("server")
            enter(network.namespace("server"))
            subprocess.run(["ip", "-batch", "-"], input=LINKS, text=True, check=True)
            yield network.namespace("server")
        finally:
            os.setns(original, os.CLONE_NEWNET)
            network.close()


class Home:
    """The server and the guest as one cluster. Entering the context boots the guest and installs its service."""

    def __init__(self, directory):
        disk.build(directory)
        self.directory = directory
        self.guest = Guest(directory, disk.kernel())
        flags = ("--name", "server", "--bind", BRIDGE_ADDRESS, "--gate-port", str(GATE_PORT), "--timing", "slow")
        self.server = RealAgent(directory / "server", *flags, before=("setpriv", "--pdeathsig", "KILL"))

    def __enter__(self):
        with ExitStack() as stack:
            self.namespace = stack.enter_context(private_network())
            self.webhook = Webhook(self.namespace, self.directory / "webhook.log")
            stack.callback(self.webhook.close)
            self.server.start()
            stack.callback(self.server.kill)
            stack.callback(self.guest.cut)
            self.guest.boot()
            self.guest.set_clock()
            self.guest.run("install -D -m 644 /dev/stdin /etc/meshcron/meshcron.toml", CONFIGURATION)
            self.guest.run("install -m 600 /dev/stdin /etc/meshcron/cluster.key", self.cli("key", "show", "--secret"))
            self.guest.run("/opt/meshcron/bin/meshcron install --no-start && systemctl start meshcron")
            self.wait_until_online()
            self.cli("notify", "add", "me", self.webhook.url)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self._stack.close()

    def cli(self, *arguments):
        """Run a command on the server, and return its standard output. It must succeed."""
        done = meshcron(*arguments, MESHCRON_DATA_DIR=str(self.server.directory))
        assert done.returncode == 0, done
        return done.stdout

    def member(self):
        """What the server knows about the guest; {} before it has joined."""
        return next((one for one in self.server.call("GET", "/v1/members") if one["Name"] == "guest"), {})

    def wait_until_online(self):
        def is_online():
            return self.server.client("GET", "/v1/members").status == 200 and self.member().get("statusText") == "alive"

        wait_for(is_online, "the guest's agent", SLOW_SECONDS)

    def add(self, name, schedule, machine, *options, work="true"):
        """Add a job that writes its start and its end to `log`."""
        file = SERIAL_PORT if machine == "guest" else self.guest.serial_log
        command = f"echo 'start {name}' >>{file} && {work} && echo 'end {name}' >>{file}"
        self.cli("add", name, schedule, "--on", machine, *options, "--", command)

    def log(self):
        """The starts and ends of the jobs on both machines, in the order in which they happened."""
        return self.guest.serial_log.read_text().splitlines()

    def statuses(self, job):
        return [one["status"] for one in self.server.executions(job)]

    def wait_for_success(self, job, seconds=180):
        wait_for(lambda: "success" in self.statuses(job), f"a success of {job}", seconds)

    def report(self):
        """A text with the records, the alerts and the logs, for diagnosing a failure."""
        records = [one for job in self.server.jobs() for one in self.server.executions(job)]
        parts = [*records, *self.log(), *self.webhook.received(), self.server.log[-8000:], self.guest.journal()[-8000:]]
        return "\n".join(map(str, parts))
