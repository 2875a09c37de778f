"""A session with every command that works on Windows and macOS, and a list of those that are refused there."""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Sequence
from pathlib import Path

from tests.integration.agent.real_agent import RealAgent

PROGRAM = Path(__file__).with_name("other_system.py")

RunProgram = Callable[[str], str]
"""Runs PROGRAM with this input, and returns its output."""

SESSION = (
    ("--version", 0, "pyzmq"),
    ("--help", 0, "Common commands"),
    ("add hello '0 3 * * *' --tz Europe/Berlin -- echo Grüße 日本語", 0, 'Added job "hello"'),
    ("add later '@at 22:00' --tz Europe/Berlin --disabled -- true", 0, 'Added job "later"'),
    ("add line '0 3 * * * root true'", 2, "Try: meshcron add line '0 3 * * *'"),
    ("set hello --retries 1 --expires-at 9999-12-31", 0, "hello"),
    ("ls", 0, "hello"),
    ("show hello", 0, "9999-12-3"),
    ("rename later once", 0, "once"),
    ("toggle hello", 0, "Disabled"),
    ("enable hello", 0, "Enabled"),
    ("disable once", 0, "once"),
    ("next hello", 0, "03:00"),
    ("explain '0 3 * * *' --tz Asia/Tokyo", 0, "03:00"),
    ("run hello --wait", 0, "Grüße 日本語"),
    ("output hello -f", 0, "Grüße 日本語"),
    ("history --since 1970-01-01", 0, "success"),
    ("exec --all -- exit 7", 7, "failed"),
    ("kill hello", 3, "hello"),
    ("acknowledge hello", 0, "hello"),
    ("export hello", 0, "Grüße"),
    ("apply notepad.yaml", 0, "1 created"),
    ("apply *.missing", 2, "*.missing"),
    ("edit missing", 3, "missing"),
    ("import dkron dkron.json --dry-run", 0, "imported"),
    ("import crontab --help", 0, "--all-agents"),
    ("rm once", 0, "Removed"),
    ("changes", 0, "once"),
    ("monitor add router @daily --tz Europe/Berlin", 0, "/ping/"),
    ("monitor url router", 0, "/ping/"),
    ("monitor ls", 0, "router"),
    ("monitor rm router", 0, "router"),
    ("status", 0, "ready"),
    ("members", 0, "one"),
    ("members ls", 0, "one"),
    ("members rm missing", 3, "missing"),
    ("members reassign old missing", 3, "missing"),
    ("tag one role=db", 0, "role=db"),
    ("wake missing", 3, "missing"),
    ("invite --uses 0", 2, "uses"),
    ("invite ls", 0, "No invitations"),
    ("invite rm missing", 3, "no invitation"),
    ("pause hello --until 9999-12-31", 0, "hello"),
    ("resume hello", 0, "hello"),
    ("calendar set holidays days.txt", 0, "holidays"),
    ("calendar show holidays", 0, "2099-12-25"),
    ("calendar ls", 0, "holidays"),
    ("calendar rm holidays", 0, "holidays"),
    ("notify add me AGENT_URL/hook --only-named", 0, "Added receiver"),
    ("notify ls", 0, "webhook"),
    ("notify test missing", 3, "missing"),
    ("notify rm me", 0, "Removed"),
    ("secret set PASSWORD", 0, "PASSWORD"),
    ("secret ls", 0, "PASSWORD"),
    ("secret rm PASSWORD", 0, "PASSWORD"),
    ("token add alice", 0, "Created token"),
    ("token list", 0, "alice"),
    ("token rm alice", 0, "Removed token"),
    ("token netrc", 0, "login meshcron"),
    ("ui --no-open", 0, "/login"),
    ("backup plain.backup", 0, "Saved the backup"),
    ("backup sealed.backup --passphrase-file passphrase.txt", 2, "pass it with --key-file"),
    ("backup sealed.backup --passphrase-file passphrase.txt --key-file cluster.key", 0, "Saved the backup"),
    ("key --help", 0, "Works only on Linux"),
    ("key new --file new.key", 0, "Wrote new.key"),
    ("key rotate --file new.key", 0, "Re-encrypted"),
    ("lst", 2, "lst"),
)
"""A command line, its exit code, and a part of its output. Later commands use what earlier ones have created."""

LINUX_COMMANDS = (
    *("install", "join", "uninstall", "service", "up", "config", "restore", "recover", "doctor", "leave"),
    *("certificate", "key show", "crontab", "import ofelia"),
)
"""The commands that are refused with any arguments."""

REFUSED = {
    **{f"{command}{rest}": command for command in LINUX_COMMANDS for rest in ("", " --help", " start --force")},
    "agent": "up",
    "--json doctor": "doctor",
    "ui --share": "ui --share",
    "ui --unshare": "ui --unshare",
    "import crontab": "import crontab",
    "import crontab days.txt": "import crontab",
    "ls --data-dir data": "--data-dir",
}
"""A command line, and the part of it that the refusal names."""


def write_files(directory: Path, agent: RealAgent) -> None:
    """Write the files of SESSION as Notepad does, with a byte order mark and Windows line endings."""
    texts = {
        "notepad.yaml": 'name: notepad\nschedule: "@manually"\ncommand: |\n  echo Grüße\n  echo 日本語\n',
        "dkron.json": json.dumps([{"name": "imported", "schedule": "@daily", "command": "true"}]),
        "days.txt": "2099-12-25\n",
        "passphrase.txt": "a long passphrase\n",
        "cluster.key": (agent.directory / "cluster.key").read_text(),
    }
    for name, text in texts.items():
        (directory / name).write_text(text, encoding="utf-8-sig", newline="\r\n")


def run_lines(run_program: RunProgram, lines: list[str]) -> list[tuple[int, str]]:
    """The exit code and the output of each command line."""
    return [(code, output) for code, output in json.loads(run_program(json.dumps(list(map(shlex.split, lines)))))]


def unexpected_results(run_program: RunProgram, agent: RealAgent) -> list[tuple[str, int, str]]:
    """Run SESSION and REFUSED. Returns their `mismatches`."""
    refusals = [(line, 2, f'meshcron: "{what}" works only on Linux. ') for line, what in REFUSED.items()]
    return mismatches(run_program, agent, [*SESSION, *refusals])


def mismatches(
    run_program: RunProgram, agent: RealAgent, cases: Sequence[tuple[str, int, str]]
) -> list[tuple[str, int, str]]:
    """Run cases like those of SESSION. Returns each command line with another result, with its code and output."""
    results = run_lines(run_program, [line.replace("AGENT_URL", agent.url) for line, _, _ in cases])
    return [
        (line, code, output)
        for (line, expected_code, expected_text), (code, output) in zip(cases, results, strict=True)
        if code != expected_code or expected_text not in output or "internal error" in output
    ]
