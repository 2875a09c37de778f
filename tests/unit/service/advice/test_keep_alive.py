"""A line that keeps a daemon alive needs `overdue_after: never` if its run lasts as long as the daemon."""

import pytest

from tests.unit.service.advice.reviewed import messages


def is_advised(command, **fields):
    found = messages([], command=command, **fields)
    return any(one.endswith("Try: meshcron set dump --overdue-after never") for one in found)


@pytest.mark.parametrize(
    "command",
    [
        "pgrep x || x",
        "pgrep -u app -f '[b]ot.py' >/dev/null 2>&1 || python3 /srv/bot.py >>/var/log/bot 2>&1",
        "/bin/pidof syncd &>/dev/null || (cd /srv && ./syncd)",
        "pidof syncd || cd /srv && nohup ./syncd",
        "! pgrep syncd && sudo -u app syncd",
        "if ! pgrep -x syncd >/dev/null; then syncd; fi",
        "/bin/bash -c 'pgrep syncd || syncd'",
        "flock -n /run/tunnel ssh -N -R 2222:localhost:22 relay",
        "flock -n /run/syncd syncd --foreground",
    ],
)
def test_a_daemon_in_the_foreground_gets_the_advice(command):
    assert is_advised(command)


@pytest.mark.parametrize(
    "command",
    [
        "pgrep x || x &",
        "pgrep x || nohup x >/dev/null 2>&1 &",
        "pgrep x || (cd /srv && x &)",
        "if ! pgrep x; then x & fi",
        "pgrep x || systemctl start x",
        "pgrep x || sudo -n service x restart",
        "pgrep x || /etc/init.d/x start",
        "pgrep x || screen -dmS x x",
        "pgrep x || x --daemon",
        "pgrep x || sudo -b x",
        "pgrep autossh || autossh -M 0 -fN relay",
        "pgrep x || echo x is down | mail root",
        "pgrep rsync || backup",
        "pgrep x && x --reload",
        "flock -n /run/backup backup",
        "flock -n /run/tunnel ssh -fN relay",
        "echo 'pgrep x || x'",
    ],
)
def test_a_line_whose_run_may_end_gets_no_advice(command):
    assert not is_advised(command)


@pytest.mark.parametrize("fields", [{"overdue_after": "never"}, {"timeout": "1h"}, {"schedule": "@reboot"}])
def test_a_job_that_its_daemon_cannot_make_overdue_gets_no_advice(fields):
    assert not is_advised("pgrep x || x", **fields)
