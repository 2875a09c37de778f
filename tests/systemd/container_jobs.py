"""Helpers for tests of container jobs with real engines."""

import shlex

from tests.integration.agent.real_agent import wait_for


def sleeping(machine):
    """The arguments of all `sleep` processes, except the first process of each container."""
    lines = machine.run("ps -C sleep -o stat=,args=").splitlines()
    return sorted(int(line.split()[-1]) for line in lines if line[0] != "Z" and not line.endswith("86400"))


def add(machine, name, options, command, stdin=""):
    machine.run(f"meshcron add {name} @manually {options} -- {shlex.quote(command)}", stdin)


def result(machine, name):
    """The status and the reason of the job's last execution, once it has ended."""

    def last():
        return machine.json(f"sleep 0.5; meshcron history {name} --json")[0]

    wait_for(lambda: last()["status"] not in {"armed", "waiting", "running"}, f"the end of {name}", 60)
    return last()["status"], last()["reason"]
