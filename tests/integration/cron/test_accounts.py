"""The account that a job of another user gets, on a machine with its own user database."""

import json
import sys

import pytest

from tests.integration.cron.cron_machine import cron_machine

pytestmark = [pytest.mark.netns, pytest.mark.slow]

KEYS = """import ctypes, sys
keys = ctypes.CDLL("libkeyutils.so.1")
print(*(name for name in ("root", "alice") if keys.keyctl_search(-3, b"user", name.encode(), 0) > 0))
assert keys.add_key(b"user", sys.argv[1].encode(), b"secret", 6, -3) > 0
"""
"""Prints the keys in the session keyring, and adds one."""

AS_A_SERVICE = (
    "import ctypes, os, sys; assert ctypes.CDLL('libkeyutils.so.1').keyctl_join_session_keyring(None) > 0; "
    "os.execvp('setpriv', ['setpriv', '--inh-caps=+chown', *sys.argv[1:]])"
)
"""systemd gives each service a session keyring, and can give it inheritable capabilities."""


def test_a_job_has_the_ids_and_groups_of_its_user_and_nothing_of_another():
    with cron_machine("--run-as=4001", "--run-as=twin", wrapper=[sys.executable, "-c", AS_A_SERVICE]) as machine:
        machine.append("etc/passwd", "4001:x:4003:4003::/:/bin/sh\ntwin:x:4001:4001::/:/bin/sh\n")
        machine.append("etc/group", "4001:x:4003:\nother:x:4104:twin,4001\n")
        machine.write("keys.py", KEYS)
        machine.agent.start()

        def output(user, command):
            body = {"command": command, "run_as_user": user, "all": True}
            return machine.result(json.loads(machine.api("POST", "/v1/exec", body))["name"])["output"].strip()

        assert {user: output(user, "echo $(id -u) $(id -G)") for user in ("alice", "4001", "twin")} == {
            "alice": "4001 4001 4100 4101",
            "4001": "4003 4003 4104",
            "twin": "4001 4001 4104",
        }
        assert output("alice", "grep CapInh /proc/self/status").split() == ["CapInh:", "0" * 16]
        users = ["root", "alice", "alice", "root"]
        found = [output(user, f"/usr/bin/python3 {machine.root}/keys.py {user}") for user in users]
        assert found == ["", "", "", "root"]
