"""A directory service that does not respond delays only the jobs of its users."""

import os
import pwd
import threading

import pytest

from meshcron import pam
from meshcron.core.events import ProcessCancelled, ProcessNotStarted
from meshcron.runtime.processes import user_lookups
from meshcron.runtime.processes.barrier import boot_us
from meshcron.runtime.processes.launch import RunAsPolicy
from tests.integration.runtime.job_processes import barrier, written

POLICY = RunAsPolicy(("carol", "ghost"))
REMEDY = "if the user is in a directory service such as LDAP, check that the service responds"

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root: only root can become another user")


class Directory:
    """A user database in which the lookup of carol blocks until `responds` is set."""

    def __init__(self):
        self.users = {"carol": pwd.getpwnam("nobody")}
        self.responds = threading.Event()
        self.requests = []

    def getpwnam(self, name):
        assert threading.current_thread().daemon, "this thread would block the event loop or the agent's exit"
        self.requests.append(name)
        if name == "carol":
            self.responds.wait()
        return self.users[name]


@pytest.fixture
def directory(monkeypatch):
    directory = Directory()
    monkeypatch.setattr(pwd, "getpwnam", directory.getpwnam)
    yield directory
    directory.responds.set()


@as_root
def test_other_jobs_run_while_the_runs_of_one_user_wait_for_one_lookup(play, directory):
    async def scenario(stage):
        waiting = [stage.launch("id -un", f"carol-{n}", run_as_user="carol", barrier=barrier(0)) for n in range(5)]
        assert stage.processes.is_busy
        assert await stage.output("echo ran", "own") == "ran\n"
        assert REMEDY in await stage.refused("true", "ghost", run_as_user="ghost")
        assert {event.execution_id for event in stage.events} == {"own", "ghost"}
        directory.responds.set()
        assert [(await stage.ended(one)).output_tail for one in waiting] == ["nobody\n"] * 5
        assert sorted(directory.requests) == ["carol", "ghost"]

    play(scenario, POLICY)


@as_root
def test_the_next_run_notices_that_a_user_was_created_or_deleted(play, directory):
    async def scenario(stage):
        assert "no user 'ghost'" in await stage.refused("true", "before", run_as_user="ghost")
        directory.users["ghost"] = directory.users["carol"]
        assert await stage.output("id -un", "created", run_as_user="ghost") == "nobody\n"
        del directory.users["ghost"]
        assert "no user 'ghost'" in await stage.refused("true", "deleted", run_as_user="ghost")

    play(scenario, POLICY)


def test_a_run_that_is_stopped_or_cancelled_during_the_lookup_never_starts(play, directory):
    async def scenario(stage):
        stage.processes.signal(stage.launch("true", "due", run_as_user="carol"), force=False)
        stage.processes.cancel(stage.launch("true", "early", run_as_user="carol", barrier=barrier(30)))
        assert stage.events == [ProcessNotStarted("due", "stopped before it was started"), ProcessCancelled("early")]
        assert not stage.processes.is_busy

    play(scenario, POLICY)


@pytest.mark.parametrize("has_deadline", [False, True])
def test_a_run_fails_if_the_lookup_outlasts_its_deadline_or_the_limit(play, directory, monkeypatch, has_deadline):
    monkeypatch.setattr(user_lookups, "WAIT_SECONDS_MIN" if has_deadline else "WAIT_SECONDS_MAX", 0.01)

    async def scenario(stage):
        fields = {"deadline_boot_us": boot_us() + 10_000, "barrier": barrier(0)} if has_deadline else {}
        why = await stage.refused("true", run_as_user="carol", **fields)
        assert why == f"run_as_user: the lookup of user 'carol' timed out ({REMEDY})"
        assert not stage.processes.is_busy

    play(scenario, POLICY)


def test_a_run_fails_if_no_thread_can_be_started_and_the_next_run_tries_again(play, directory, monkeypatch):
    def refuse(_thread):
        raise RuntimeError("can't start new thread")

    async def scenario(stage):
        with monkeypatch.context() as patch:
            patch.setattr(threading.Thread, "start", refuse)
            assert "TasksMax" in await stage.refused("true", run_as_user="ghost")
        assert "no user 'ghost'" in await stage.refused("true", "next", run_as_user="ghost")

    play(scenario, POLICY)


def test_a_stopping_agent_drops_a_run_whose_lookup_blocks(play, directory, monkeypatch):
    monkeypatch.setattr(user_lookups, "WAIT_SECONDS_MIN", 0.01)

    async def scenario(stage):
        stage.launch("true", run_as_user="carol")
        stage.processes.close()
        assert (stage.events, stage.processes.is_busy, stage.processes.output_path("a")) == ([], False, None)

    play(scenario, POLICY)


@as_root
def test_a_stopping_agent_starts_a_run_whose_lookup_finishes(play, directory, monkeypatch):
    monkeypatch.setattr(user_lookups, "WAIT_SECONDS_MIN", 60)

    async def scenario(stage):
        stage.launch("id -u", run_as_user="carol")
        threading.Timer(0.05, directory.responds.set).start()
        stage.processes.close()
        assert await written(stage, stage.processes.output_path("a")) == [directory.users["carol"].pw_uid]

    play(scenario, POLICY)


@as_root
@pytest.mark.parametrize(
    ("program", "expiry_day", "starts"),
    [
        pytest.param("print(6)", None, False, id="the directory refuses"),
        pytest.param("print(7)", -1, False, id="a module refuses"),
        pytest.param("print(7)", None, True, id="the directory does not send the shadow entry"),
        pytest.param("print(9)", None, True, id="the directory is unavailable"),
        pytest.param("import time; time.sleep(600)", -1, True, id="PAM blocks"),
        pytest.param("import os; os.kill(os.getpid(), 9)", -1, True, id="PAM crashes"),
        pytest.param("", -1, True, id="PAM exits"),
    ],
)
def test_only_a_decision_of_pam_stops_a_job(play, directory, monkeypatch, program, expiry_day, starts):
    directory.responds.set()
    monkeypatch.setattr(pam, "PROGRAM", program)
    monkeypatch.setattr(pam, "service", lambda: "cron")
    monkeypatch.setattr(user_lookups, "shadow_expiry_day", lambda name: expiry_day)
    monkeypatch.setattr(user_lookups, "PAM_SECONDS_MAX", 0.01 if "sleep" in program else 30)

    async def scenario(stage):
        unchecked = stage.launch("true", "admin", run_as_user="carol")
        if starts:
            assert await stage.output("echo ran", run_as_user="carol", checks_account=True) == "ran\n"
        else:
            assert "PAM does not allow" in await stage.refused("true", run_as_user="carol", checks_account=True)
        assert (await stage.ended(unchecked)).exit_code == 0

    play(scenario, POLICY)
