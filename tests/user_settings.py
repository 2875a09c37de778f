"""Resets the settings of the user who runs the tests. A test that needs one of them sets it."""

from __future__ import annotations

import locale
import os
import time
from fnmatch import fnmatchcase

REMOVED = """
    LANG LANGUAGE LC_*
    EDITOR VISUAL PAGER LESS BROWSER DISPLAY WAYLAND_DISPLAY
    NO_COLOR FORCE_COLOR CLICOLOR* PYTHON_COLORS COLUMNS LINES
    XDG_* SSH_CONNECTION SUDO_* NOTIFY_SOCKET JOURNAL_STREAM
    BASH_ENV CDPATH CURL_HOME NETRC GIT_DIR GIT_INDEX_FILE GIT_WORK_TREE
    MESHCRON_* VENV VENV_PINS
""".split()

TEST_OPTIONS = """
    MESHCRON_*SEED MESHCRON_SEEDS MESHCRON_AGENTS MESHCRON_SOAK_* MESHCRON_BENCH_* MESHCRON_TEST_* MESHCRON_FAULT_*
    MESHCRON_HISTORY_*
""".split()
"""The variables that the tests themselves read. They are kept."""


def reset():
    """Give this process and its children the same variables, time zone, locale and umask on every machine."""
    for name in _variables(REMOVED) - _variables(TEST_OPTIONS):
        del os.environ[name]
    os.environ.update(TZ="UTC", LC_ALL="C.UTF-8")
    time.tzset()
    locale.setlocale(locale.LC_CTYPE, "")
    os.umask(0o022)


def hide_home_and_proxy(empty_directory):
    """Hide files such as ~/.netrc, ~/.gitconfig and the data of the user's own agent, and connect directly."""
    os.environ["HOME"] = str(empty_directory)
    for name in _variables(["*_proxy", "*_PROXY"]):
        del os.environ[name]


def _variables(patterns):
    return {name for name in os.environ if any(fnmatchcase(name, pattern) for pattern in patterns)}
