"""The installed service while memory runs out, and while its disk is frozen."""

import shlex

import pytest

from tests.integration.agent.real_agent import wait_for
from tests.oom_scores import SHOW_SCORE
from tests.vm.guest import SLOW_SECONDS

pytestmark = pytest.mark.named

WORKERS = """import os
reading, writing = os.pipe()
for _ in range(10):
    if not os.fork():
        os.close(writing)
        held = b"x" * (27 << 20)
        os.read(reading, 1)
        os._exit(0)
raise SystemExit(128 + os.WTERMSIG(os.wait()[1]))"""
"""A program with ten workers of 27 MiB. It exits with all of them as soon as one is killed."""

DROP_IN = "/run/systemd/system/meshcron.service.d/test.conf"


def restart_with(home, *settings):
    """Restart the guest's agent with these lines in its unit."""
    home.guest.run(f"install -D -m 644 /dev/stdin {DROP_IN}", "\n".join(["[Service]", *settings, ""]))
    home.guest.run("systemctl daemon-reload && systemctl restart meshcron")
    home.wait_until_online()


def agent_pid(home):
    return int(home.guest.run("systemctl show --value -p MainPID meshcron"))


def agent_score(home):
    return int(home.guest.run(f"cat /proc/{agent_pid(home)}/oom_score_adj"))


def result(home, job):
    """Wait for the end of a job's first run, and return its record."""
    wait_for(lambda: {"success", "failed", "timeout", "lost"} & set(home.statuses(job)), job, SLOW_SECONDS)
    return home.server.executions(job)[0]


def run(home, job, command, *options):
    home.cli("add", job, "@manually", "--on", "guest", *options, "--", command)
    home.cli("run", job)
    return result(home, job)


def test_the_agent_has_a_negative_oom_score_and_jobs_have_that_of_cron(home):
    """Another user's job cannot take the agent's score either."""
    restart_with(home, "Environment=MESHCRON_RUN_AS=nobody")
    lower = "echo -1 2>/dev/null >/proc/self/oom_score_adj"
    assert agent_score(home) == -500
    assert run(home, "root", SHOW_SCORE)["output"] == "0\n"
    assert run(home, "other", f"{lower}; {SHOW_SCORE}", "--user", "nobody")["output"] == "0\n"


@pytest.mark.parametrize(
    ("setting", "score"), [("", -500), ("CapabilityBoundingSet=~CAP_SYS_RESOURCE", 0)], ids=["lowered", "refused"]
)
def test_the_kernel_kills_the_small_workers_of_a_job_instead_of_the_agent(home, setting, score):
    restart_with(home, "MemoryMax=256M", setting)
    pid = agent_pid(home)
    record = run(home, "workers", f"python3 -c {shlex.quote(WORKERS)}")
    assert (agent_pid(home), agent_score(home)) == (pid, score)
    assert (record["status"], record["reason"]) == ("failed", "exit code 137")
    wait_for(lambda: "workers" in str(home.webhook.received()), "the alert", SLOW_SECONDS)
    assert run(home, "next", "true")["status"] == "success"


def test_a_command_that_ends_on_a_frozen_disk_succeeds_once(home):
    """The disk stays frozen beyond the timeout and the grace period, so the exit status cannot be written."""
    work = "until test -e /run/frozen; do sleep 0.2; done"
    home.add("work", "@manually", "guest", "--timeout", "20s", "--retries", "1", work=work)
    home.cli("run", "work")
    wait_for(home.log, "the start", SLOW_SECONDS)
    home.guest.run("fsfreeze -f / && touch /run/frozen && sleep 35; fsfreeze -u /")
    wait_for(lambda: {"success", "timeout"} & set(home.statuses("work")), "the result", SLOW_SECONDS)
    assert (home.statuses("work"), home.log()) == (["success"], ["start work", "end work"])
