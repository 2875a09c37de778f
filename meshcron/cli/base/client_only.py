"""The refusals on Windows and macOS, where no agent runs, and meshcron is only a client of a cluster."""

from __future__ import annotations

import click

from meshcron.cli.base.failures import HOW_TO_CONNECT, USAGE, Failure

_BE_A_CLIENT = f"Run it on a Linux machine. To use its cluster from here, {HOW_TO_CONNECT}"
_RUN_IT_THERE = "Run it on a machine of the cluster"

REMEDIES = {
    **dict.fromkeys(("install", "join", "up"), _BE_A_CLIENT),
    **dict.fromkeys(("uninstall", "service", "config", "recover", "key show", "ui --share"), _RUN_IT_THERE),
    "certificate": "Run it on the machine of the agent, and name a copy of its output in MESHCRON_CA_FILE here",
    "ui --unshare": "Run it on the machine that shares the page",
    "restore": "Run it on the Linux machine that takes the backup",
    "doctor": f'{_RUN_IT_THERE}, or try "meshcron status" here',
    "leave": 'Run it on the machine that leaves, or use "meshcron members rm NAME" here',
    "import crontab": "Run it on the machine of the crontab, or use --all-agents here",
    "crontab": "Run it on the machine of the crontab",
    "import ofelia": "Run it on the machine of the containers",
    "--data-dir": f"Leave it out, and {HOW_TO_CONNECT}",
}
"""The commands and options that need an agent on this machine, and what to do instead."""


def refusal(what: str) -> Failure:
    """The error for a key of REMEDIES."""
    return Failure(f'"{what}" works only on Linux. {REMEDIES[what]}', USAGE)


def refusing_command(path: str) -> click.Command | None:
    """A substitute for a command such as `key show`, which refuses any arguments, even `--help`. None if it works here.

    The module of the real command may fail to load. The lookup itself must not fail, because the help of a group and
    shell completion look up every command.
    """
    if path not in REMEDIES or path == "import crontab":  # that depends on its options
        return None

    def refuse() -> None:
        raise refusal(path)

    return click.Command(
        path.rpartition(" ")[2],
        callback=refuse,
        help="Works only on Linux.",
        add_help_option=False,
        context_settings={"ignore_unknown_options": True, "allow_extra_args": True},
    )
