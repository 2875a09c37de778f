"""The account that a job of another user gets, on a machine with its own user database."""

import json
import sys

import psutil
import pytest

from tests.integration.agent.real_agent import wait_for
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


SHADOW = {
    "expired": "*:19000:0:99999:7::0:",
    "left": "*:19000:0:99999:7::19001:",
    "barred": "*:19000:0:99999:7:::",
    "stale": "*:0:0:99999:7:::",
    "inactive": "*:19000:0:1:7:1::",
    "locked": "!:19000:0:99999:7:::",
    "leaving": "*:19000:0:99999:7::99999:",
}
"""The shadow entry of each user. All have the shell nologin."""


@pytest.mark.parametrize("debian", [pytest.param(12, marks=pytest.mark.nightly), 13])
def test_the_accounts_that_cron_refuses_run_no_imported_job(debian):
    with cron_machine(*(f"--run-as={user}" for user in SHADOW)) as machine:
        if debian == 13:
            machine.use_pam_of_debian_13()
        for uid, (user, shadow) in enumerate(SHADOW.items(), 4010):
            machine.append("etc/passwd", f"{user}:x:{uid}:{uid}::/:/usr/sbin/nologin\n")
            machine.append("etc/shadow", f"{user}:{shadow}\n")
        machine.append("etc/pam.d/cron", "account required pam_access.so\n")
        machine.write("etc/security/access.conf", "-:barred root:cron\n")
        out = machine.root / "out"
        machine.write("etc/cron.d/app", "".join(f"@reboot {user} touch {out}/{user}\n" for user in SHADOW))
        with machine.cron() as cron:
            wait_for(lambda: (out / "leaving").exists() and (out / "locked").exists(), "cron's jobs", 60)
            wait_for(lambda: not psutil.Process(cron.pid).children(), "the end of cron's jobs", 60)
        under_cron = {file.name for file in out.iterdir()}

        machine.agent.start()
        machine.api("POST", "/v1/notify", {"name": "mail", "kind": "mail", "to": "ops@example.org"})
        machine.meshcron("import", "crontab", "--system", "--take-over", "--yes")
        jobs = {job["run_as_user"]: job["name"] for job in json.loads(machine.api("GET", "/v1/jobs"))}
        for job in jobs.values():
            machine.api("POST", f"/v1/jobs/{job}/run")
        results = {user: machine.result(job) for user, job in jobs.items()}
        assert {user for user, result in results.items() if result["success"]} == under_cron == {"locked", "leaving"}
        assert "the account 'expired' has expired" in results["expired"]["reason"]
        assert "PAM does not allow cron jobs of 'barred': permission denied" in results["barred"]["reason"]
        wait_for(lambda: any("run_as_user" in mail.read_text() for mail in out.glob("mail.*")), "a notification", 60)

        def admin_can_run_as(user):
            body = {"command": "true", "run_as_user": user, "all": True}
            return machine.result(json.loads(machine.api("POST", "/v1/exec", body))["name"])["success"]

        assert [admin_can_run_as(user) for user in ("root", "barred", "expired")] == [True, True, False]
