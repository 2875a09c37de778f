"""Pages and the command line name the real cause of a failure. A real agent runs the jobs."""

from __future__ import annotations

import json
import os
import re
import signal
from html import unescape

import pytest

from meshcron.runtime.processes.host.boot import BOOT_FILE
from meshcron.runtime.processes.host.table import process_stat
from tests.integration.agent.real_agent import meshcron, wait_for

pytestmark = pytest.mark.slow

RESTARTED = "the machine restarted"
KILLED = "killed by signal 9 (out of memory?)"


def ended(agent, name):
    return wait_for(lambda: [one for one in agent.executions(name) if one["status"] in {"failed", "lost"}], name)[0]


def page(agent, path):
    response = agent.client("GET", f"/ui/{path}")
    assert response.status == 200
    return unescape(response.body.decode())


def highlighted_errors(html):
    return re.findall(r'<pre class="wrong">(.*?)</pre>', html, re.DOTALL)


def history(agent):
    """The REASON column of `meshcron history`, by job name."""
    lines = meshcron("history", MESHCRON_DATA_DIR=str(agent.directory)).stdout.splitlines()
    return {line[lines[0].index("JOB") :].split()[0]: line[lines[0].index("REASON") :] for line in lines[1:]}


def test_the_web_ui_shows_the_error_line_or_the_signal_that_made_a_job_fail(agent):
    full = "cat: write error: No space left on device"
    jobs = {
        "full": "echo x | cat >/dev/full; echo 'sent 12 files, 0 errors'; exit 11",
        "harmless": "echo 'sent 12 files, 0 errors'; exit 11",
        "killed": "echo working; kill -9 $$",
        "child": "sh -c 'kill -9 $$' 2>/dev/null; code=$?; echo cleaned up; exit $code",
    }
    for name, command in jobs.items():
        agent.add(name, command)
        agent.call("POST", f"/v1/jobs/{name}")
    found = {name: ended(agent, name) for name in jobs}
    child = f"{KILLED}, exit code 137"
    assert [one["reason"] for one in found.values()] == ["exit code 11"] * 2 + ["killed by signal 9", "exit code 137"]
    assert [highlighted_errors(page(agent, f"jobs/{name}")) for name in jobs] == [[full], [], [KILLED], [child]]
    assert sorted(highlighted_errors(page(agent, ""))) == [full, KILLED, child]
    assert "sent 12 files" in page(agent, "jobs/harmless").partition('class="need')[2].partition("</div>")[0]
    assert full in page(agent, "history")
    runs = {name: page(agent, f"runs/{one['run_id']}") for name, one in found.items()}
    assert [re.findall(r'id="(L\d)" class="hit', runs[name]) for name in ("full", "harmless")] == [["L1"], []]
    assert KILLED in runs["killed"]
    assert history(agent) == {
        "full": f"exit code 11: {full}",
        "harmless": "exit code 11",
        "killed": KILLED,
        "child": child,
    }


def test_a_reboot_is_shown_as_the_cause_of_an_interrupted_run(agent, tmp_path):
    """The test simulates a reboot: it stops the agent, sends each job a signal, and changes the boot ID. A run that
    ended for another reason is not attributed to the reboot."""
    jobs = {
        "shutdown": ("", signal.SIGTERM),
        "handled": ("trap 'exit 20' TERM; ", signal.SIGTERM),
        "cleaned": ("trap 'exit 0' TERM; ", signal.SIGTERM),
        "power": ("", signal.SIGKILL),
        "own": ("trap 'exit 3' USR1; ", signal.SIGUSR1),
        "no-reboot": ("", signal.SIGKILL),
    }

    def interrupt(*names):
        for name in names:
            agent.add(name, f"{jobs[name][0]}echo $PPID >{tmp_path}/{name}; sleep 60 & wait")
            agent.call("POST", f"/v1/jobs/{name}")
        files = [tmp_path / name for name in names]
        wait_for(lambda: all(file.exists() and file.read_text() for file in files), "the start")
        pids = {file.name: int(file.read_text()) for file in files}
        agent.stop()
        for name, pid in pids.items():
            os.killpg(pid, jobs[name][1])
        wait_for(lambda: all(not (stat := process_stat(pid)) or stat.state == "Z" for pid in pids.values()), "the end")

    interrupt("shutdown", "handled", "cleaned", "power", "own")
    boot = agent.directory / BOOT_FILE
    boot.write_text(json.dumps(json.loads(boot.read_text()) | {"boot": "the previous boot"}))
    agent.start()
    interrupt("no-reboot")
    agent.start()
    assert {name: (one["status"], one["reason"]) for name in jobs for one in [ended(agent, name)]} == {
        "shutdown": ("failed", RESTARTED),
        "handled": ("failed", RESTARTED),
        "cleaned": ("failed", RESTARTED),
        "power": ("lost", RESTARTED),
        "own": ("failed", "exit code 3"),
        "no-reboot": ("lost", "its process is gone and left no exit status"),
    }
    assert [highlighted_errors(page(agent, f"jobs/{name}")) for name in ("shutdown", "power")] == [[RESTARTED]] * 2
    assert RESTARTED in page(agent, f"runs/{ended(agent, 'power')['run_id']}")
    assert history(agent)["shutdown"] == RESTARTED


@pytest.mark.parametrize("first", ["agent", "jobs"])
def test_a_shutdown_ends_the_runs_of_reboot_jobs_as_killed(agent, tmp_path, first):
    """The test simulates a shutdown, which reaches either the agent or its jobs first, and then a boot."""
    traps = {"plain": "", "cleaned": "trap 'exit 0' TERM; ", "handled": "trap 'exit 1' TERM; "}
    for name, trap in traps.items():
        once = f"test -e {tmp_path}/{name} && exit; "
        agent.add(name, f"{once}{trap}echo $PPID >{tmp_path}/{name}; sleep 60 & wait", "@reboot")
        agent.call("POST", f"/v1/jobs/{name}")
    files = [tmp_path / name for name in traps]
    wait_for(lambda: all(file.exists() and file.read_text() for file in files), "the start")
    pids = [int(file.read_text()) for file in files]
    if first == "agent":
        agent.stop()
    for pid in pids:
        os.killpg(pid, signal.SIGTERM)
    wait_for(lambda: all(not (stat := process_stat(pid)) or stat.state == "Z" for pid in pids), "the end")
    if first == "jobs":
        wait_for(lambda: agent.call("GET", "/v1/members")[0]["running"] == 0, "the agent to notice")
        agent.stop()
    boot = agent.directory / BOOT_FILE
    boot.write_text(json.dumps(json.loads(boot.read_text()) | {"boot": "the previous boot"}))
    agent.start()

    def results():
        found = {name: sorted((one["status"], one["reason"]) for one in agent.executions(name)) for name in traps}
        is_over = all(len(runs) == 2 and not {"armed", "running"} & dict(runs).keys() for runs in found.values())
        return is_over and found

    assert wait_for(results, "the results") == {name: [("killed", RESTARTED), ("success", "")] for name in traps}
