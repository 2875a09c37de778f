"""Why an agent cannot stop the processes in a container, and the remedy for each reason."""

NOT_ROOT = "the agent does not run as root"
NOT_ON_HOST = "the agent is itself in a container, or the engine is on another machine"
SIGNALS_DENIED = "AppArmor or SELinux forbids the agent to signal its processes"


def how_to_stop(why: str) -> str:
    """The remedy for one of the reasons above."""
    if why == SIGNALS_DENIED:
        return 'run the agent on the host, or with "security_opt: [apparmor=unconfined, label=disable]"'
    return 'run the agent as root, on the container\'s host or with "pid: host" and SYS_PTRACE'
