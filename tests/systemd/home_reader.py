"""Runs the commands of docs/home.md as a reader would, with the real restic, rsync and SSH."""

import re
import shlex
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from urllib.parse import urlencode

from tests.integration.agent.real_agent import ROOT
from tests.netns.network import wake_listener
from tests.systemd.clusters import INSTALL, named, online
from tests.systemd.home import TIMEOUT_S, wait_until

PASSWORD = "correct horse"
TOPIC = "/hook/topic"
CHECK = "/ping/5bf66975-d4c7-4bf5-bcc8-b8d8a82ea278"

SYSTEMCTL = """#!/bin/sh
if [ "$1" = suspend ]; then touch /root/suspended && shift && set -- poweroff "$@"; fi
exec /usr/bin/systemctl "$@"
"""
"""The machines share a kernel and cannot suspend, so the NAS powers off instead."""


def blocks(page, language):
    return re.findall(rf"^```{language}\n(.*?)^```", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL)


class Reader:
    """Runs documented commands on machines whose root can log in to the NAS. The package is preinstalled, because
    test_install.py covers `scripts/install`."""

    def __init__(self, network, *names):
        self._network = network
        self._codes = []
        self.machines = {name: named(network, name) for name in names}
        nas = self.machines["nas"]
        nas.run("mkdir -p .ssh && systemctl enable --now ssh")
        nas.run("install /dev/stdin /usr/local/bin/systemctl", stdin=SYSTEMCTL)
        for machine in set(self.machines.values()) - {nas}:
            key = machine.run("ssh-keygen -q -N '' -f .ssh/id_ed25519 && cat .ssh/id_ed25519.pub")
            nas.run("cat >>.ssh/authorized_keys", stdin=key)
            machine.run(f"echo {nas.address} nas >>/etc/hosts && ssh-keyscan nas >.ssh/known_hosts")

    def _local(self, command):
        """Rewrite a documented command to use the local substitutes for the installer, ntfy and Healthchecks."""
        base = self._network.webhook.url.removesuffix("/hook")
        command = command.replace("https://ntfy.sh/TOPIC", f"{base}{TOPIC} --format ntfy")
        return command.replace("https://hc-ping.com/UUID", f"{base}{CHECK}").replace("scripts/install", INSTALL)

    def paste(self, block):
        """Run a block on the machine that its first line names, and return its output. No command may warn."""
        heading, *commands = block.replace("\\\n", "").splitlines()
        machine, output = self.machines[heading.removeprefix("# on ")], ""
        for command in commands:
            pasted = self._codes.pop(0) if "--invite -" in command else PASSWORD
            output += machine.run(f"exec 2>&1; {self._local(command)}", stdin=f"{pasted}\n")
        print(block, output, sep="\n")
        assert "warning:" not in output
        self._codes += set(re.findall(r"mi1-\S+", output))
        return output

    def type(self, name, command):
        """Run a command on a terminal with Berlin's time zone, and return its output."""
        on_terminal = f"TZ=Europe/Berlin NO_COLOR=1 script -qec {shlex.quote(self._local(command))} /dev/null"
        return self.machines[name].run(on_terminal)

    @contextmanager
    def sleeping_nas(self):
        """Power off the NAS, and boot it when its Wake-on-LAN packet arrives. Its `idle_after` is shortened first."""
        nas = self.machines["nas"]
        if not nas.attempt("true").returncode:
            nas.run("meshcron config set idle_after 10s")
        nas.power_off()
        wait_until(lambda: "nas" not in online(self.machines["server"]), "the NAS is offline")

        def boot_when_woken(card):
            while bytes.fromhex(nas.mac.replace(":", "")) * 16 not in card.recv(2048):
                pass  # a packet for the laptop
            nas.boot()

        with wake_listener(self._network.namespace, TIMEOUT_S) as card, ThreadPoolExecutor() as pool:
            booted = pool.submit(boot_when_woken, card)
            yield
            booted.result()

    def wait_until_suspended(self):
        nas = self.machines["nas"]
        wait_until(lambda: "is off" in nas.attempt("true").stderr, "the NAS suspends")
        assert (nas.disk / "root/suspended").exists()

    def statuses(self, job):
        """The statuses in the history of a job, newest first."""
        return [one["status"] for one in self.machines["server"].json(f"meshcron history {job} --json")]

    def restore(self, host, path):
        restic = f"restic -r /srv/restic dump --host {host} latest {path}"
        return self.machines["nas"].run(f"RESTIC_PASSWORD='{PASSWORD}' {restic}")

    def open_on_phone(self, link):
        """Sign in from another machine, and return the Overview. test_share.py does this in a browser."""
        curl, phone = "curl -sSfkL -b cookies -c cookies", self.machines["laptop"]
        page, base = phone.run(f"{curl} '{link}'"), link.partition("/ui/")[0]
        fields = dict(re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', page))
        form = urlencode(fields | {"name": "phone", "keep": "long"})
        phone.run(f"{curl} -H 'Origin: {base}' -d '{form}' '{link}'")
        return phone.run(f"{curl} {base}/ui/")

    def messages(self):
        return [body for path, body in self._network.webhook.requests() if path.startswith(TOPIC)]

    def pings(self):
        """What follows the check's URL in each ping: nothing for a success."""
        return [path.removeprefix(CHECK) for path, _ in self._network.webhook.requests() if path.startswith(CHECK)]
