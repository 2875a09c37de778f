"""Commands whose exit code is not 0 in normal operation."""

from __future__ import annotations

import subprocess

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from meshcron.service.advice.exit_codes import as_first_weekday, busy_lock, ends_with_filter, guarded

WITH_IF = {
    "[ -e flag ] && work": "if [ -e flag ]; then work; fi",
    "test -e flag&&work >log 2>&1; # a && b": "if test -e flag; then work >log 2>&1; fi; # a && b",
    "[[ -e flag && -d . ]] && work": "if [[ -e flag && -d . ]]; then work; fi",
    '[ -n "$(ls -d "flag" 2>&-)" ] && work': 'if [ -n "$(ls -d "flag" 2>&-)" ]; then work; fi',
    "[ $(( $(ls | wc -l) % 2 )) = 1 ] && work": "if [ $(( $(ls | wc -l) % 2 )) = 1 ]; then work; fi",
    "cd . && [ -e flag ] && work": "cd . && if [ -e flag ]; then work; fi",
    "[ -e flag ] && cd . && [ -d . ] && work": "if [ -e flag ]; then cd . && if [ -d . ]; then work; fi; fi",
    "[ -e other ] || [ -e flag ] && work": "if [ -e other ] || [ -e flag ]; then work; fi",
    "test -x /bin/sh -a -e flag && work": "if test -x /bin/sh -a -e flag; then work; fi",
    "[ -x /bin/sh ] && [ -e flag ] && work": "[ -x /bin/sh ] && if [ -e flag ]; then work; fi",
    "ls | grep -q flag && work": "if ls | grep -q flag; then work; fi",
    "! test ! -e flag && work": "if ! test ! -e flag; then work; fi",
    "test ! -e flag; [ $? -ne 0 ] && work": "test ! -e flag; if [ $? -ne 0 ]; then work; fi",
    "[ -e flag ] && { cd .; work; }": "if [ -e flag ]; then { cd .; work; }; fi",
    "[ -e flag ] && for n in 1; do work; done": "if [ -e flag ]; then for n in 1; do work; done; fi",
    "( [ -e flag ] && work ) >log 2>&1": "( if [ -e flag ]; then work; fi ) >log 2>&1",
    "sh -c '[ -e flag ] && work' 2>&1": "sh -c 'if [ -e flag ]; then work; fi' 2>&1",
}


@pytest.mark.parametrize("script", WITH_IF)
def test_the_script_with_if_succeeds_without_work_and_still_fails_with_its_work(script, tmp_path):
    """The condition of each script is true if the file `flag` exists. The work fails with exit code 7."""
    (tmp_path / "work").write_text("#!/bin/sh\nexit 7\n")
    (tmp_path / "work").chmod(0o755)
    directory = tmp_path / "empty"
    directory.mkdir()

    def exit_code(text):
        env = {"PATH": f"{tmp_path}:/usr/bin:/bin"}
        return subprocess.run(["bash", "-c", text], cwd=directory, env=env, check=False).returncode

    with_if = guarded(script).with_if
    assert (with_if, guarded(with_if)) == (WITH_IF[script], None)
    assert (exit_code(script), exit_code(with_if)) == (1, 0)
    (directory / "flag").touch()
    assert exit_code(with_if) == 7


@pytest.mark.parametrize(
    "script",
    [
        "test -x /usr/sbin/tidy && /usr/sbin/tidy",
        "[ -f /srv/tidy.php ] && php /srv/tidy.php",
        '[ -x "$(command -v tidy)" ] && tidy',
        "command -v tidy > /dev/null && tidy 1 1",
        "[ -x /bin/tidy ] && if [ ! -d /run/systemd/system ]; then /bin/tidy; fi",
        "if [ -x /bin/scrub ] && [ $(date +%d) -le 7 ]; then scrub; fi",
        "test -e /run/systemd/system || tidy",
        "cd /srv && work",
        "[ -e flag ] && work || true",
        "[ -e flag ] && work; true",
        "[ -e flag ] && work &",
        "([ -e flag ] && work) | logger",
        "pgrep daemon || daemon",
        "backup && [ -s dump ] && curl https://example.org",
        "backup; [ $? -eq 0 ] && curl https://example.org",
        "[ -s dump ]",
        "echo '[ -e flag ] && flock -n f work | grep -v x' # [ -e flag ] && work",
        "[ -e flag ] && (work",
        "flock /run/a work",
        "flock /run/a rsync -n a b",
        "flock -w 3600 /run/a work",
        "flock -n -E 0 /run/a work",
        "flock --nonblock --conflict-exit-code=0 /run/a work",
        "flock -sn /run/a work",
        "flock -n /run/a work || true",
        "flock -n /run/a work | logger",
        "(flock -n 9 || exit 0; work) 9>/run/a",
        "curl https://example.org | grep OK",
        "work | grep -v noise | logger",
        "work | grep -v noise || true",
    ],
)
def test_a_script_that_fails_only_for_a_reason_is_not_named(script):
    assert (guarded(script), busy_lock(script), ends_with_filter(script)) == (None, "", False)


@pytest.mark.parametrize(
    ("script", "lock"),
    [
        ("flock -n /run/a work", "/run/a"),
        ("/usr/bin/flock -xn '/run/a b' -c 'work || true' >/dev/null 2>&1", "/run/a b"),
        ("cd /srv && nice flock --nonblock /run/a work && curl https://example.org", "/run/a"),
        ("flock -w 0 /run/a work", "/run/a"),
        ("flock --timeout=5 -E 75 /run/a work", "/run/a"),
        ("(flock -n 9 || exit 1; work) 9>/run/a", "9"),
        ("[ -e flag ] && flock --nb /run/a work", "/run/a"),
    ],
)
def test_a_lock_that_is_not_awaited_is_found(script, lock):
    assert busy_lock(script) == lock


@pytest.mark.parametrize(
    ("schedule", "condition", "monthly"),
    [
        ("0 3 * * 0", '[ "$(date +%d)" -le 07 ]', "0 3 * * SUN#1"),
        ("0 3 * 1,7 sat", r"test `/bin/date +\%e` -lt 8", "0 3 * 1,7 SAT#1"),
        ("0 3 1-7 * *", """[ "$(date '+%a')" = "Mon" ]""", "0 3 * * MON#1"),
        ("0 3 1-7 * *", "[ $(date +%u) -eq 7 ]", "0 3 * * SUN#1"),
        ("0 3 1-7 * *", "[ $(date +%w) -eq 7 ]", None),
        ("0 3 * * 1-5", "[ $(date +%d) -le 7 ]", None),
        ("0 3 15 * 0", "[ $(date +%d) -le 7 ]", None),
        ("0 3 * * 0", "[ $(date +%d) -le 14 ]", None),
        ("0 3 * * 0", "tidy; [ $(date +%d) -le 7 ]", None),
        ("0 3 * * 0", "[ $(date +%d) -le 7 ] && [ -e flag ]", None),
        ("@weekly", "[ $(date +%d) -le 7 ]", None),
    ],
)
def test_only_a_test_for_the_first_weekday_of_a_month_becomes_a_schedule(schedule, condition, monthly):
    assert as_first_weekday(schedule, f"{condition} && scrub") == (monthly and (monthly, "scrub"))


@seed(4)
@given(st.lists(st.sampled_from(["[ a ]", "&&", "||", "if ", "; fi", "flock -n ", "sh -c ", *"(){};&|'\"#\\ x"])))
def test_any_text_can_be_searched(parts):
    script = "".join(parts)
    found = guarded(script)
    assert found is None or found.condition in script
    assert len(busy_lock(script)) <= len(script)
    assert not ends_with_filter(script)
