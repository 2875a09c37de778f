"""Small scripts that record what a job's process sees and does, and the crontab that runs them.

A script records an observation with `note`, and calls `finish` after the last one. Its output is recorded too.
"""

from __future__ import annotations

from dataclasses import dataclass

PRELUDE = """#!/bin/bash
[ -e "$0.finished" ] && exit # only the first minute counts
note() { echo "$*" >>"$0.notes"; }
finish() { touch "$0.finished"; }
after_exit() { while kill -0 $$ 2>/dev/null; do sleep 0.1; done; }
field() { ps -ww -o "$1=" -p "$2" | sed 's/^ *//'; }
"""


@dataclass(frozen=True)
class Script:
    """`line` is the command in the crontab, with {} for the script's path. `setting` is a variable for that line."""

    body: str
    line: str = "{}"
    setting: str = ""
    exit_code: int = 0


def guard(is_running: str, line: str = "{}", setting: str = "") -> Script:
    """A script that does no work if `is_running` succeeds. While it works, it starts a second copy of itself.

    The guards list processes before they filter the list, because the processes of a pipeline can see each other.
    """
    body = f'if {is_running}; then note "${{1-first}} refused"; else note "${{1-first}} worked"; fi\n'
    return Script(body + '[ $# = 1 ] || { "$0" second; finish; }', line, setting)


def observation(command: str, line: str = "{}") -> Script:
    """A script that records what a command prints."""
    return Script(f'note "$({command})"; finish', line)


BASH = "SHELL=/bin/bash"

GUARDS = {
    "pgrep": guard('pgrep -f "$0" >"$0.list"; grep -qvx -e $$ -e $PPID "$0.list"'),
    "pgrep-count": guard('[ "$(pgrep -fc "${0##*/}")" -gt 2 ]', "{} >/dev/null 2>&1"),
    "pgrep-oldest": guard('[ "$(pgrep -of "$0")" != $PPID ]'),
    "pgrep-bash": guard('[ "$(pgrep -fc "$0")" -gt 1 ]', "cd / && {}", BASH),
    "pgrep-exec": guard('[ "$(pgrep -fc "$0")" -gt 1 ]', "exec nice {}"),
    "name": guard('[ "$(pgrep -cx "${0##*/}")" -gt 1 ]'),
    "ps": guard('ps auxww >"$0.list"; [ "$(grep -cF "$0" "$0.list")" -gt 2 ]'),
    "ps-no-shell": guard('ps -efww >"$0.list"; [ "$(grep -F "$0" "$0.list" | grep -cv "sh -c")" -gt 1 ]'),
    "pidof": guard('pidof -q -x -o %PPID "${0##*/}"'),
    "pid-file": guard('kill -0 "$(cat "$0.pid" 2>/dev/null)" 2>/dev/null || ! echo $$ >"$0.pid"'),
    "pid-cmdline": guard('grep -qsF "$0" "/proc/$(cat "$0.pid" 2>/dev/null)/cmdline" || ! echo $$ >"$0.pid"'),
    "flock": guard('exec 3>"$0.lock"; ! flock -n 3'),
    "flock-line": guard('[ "$(pgrep -fc "$0")" -gt 3 ]', "flock -n {}.lock {}"),
}
"""Each of them works under cron: the first copy does the work, and the second refuses."""

ATTRIBUTES = {
    "limits": observation("grep -v 'file locks' /proc/self/limits | tr -s ' '"),
    "limits-conf": observation("ulimit -S -x"),
    "niceness": observation("nice; ionice; chrt -p $$ | cut -d: -f2; cat /proc/self/oom_score_adj"),
    "privileges": observation("grep -E '^(Cap(Inh|Prm|Eff|Amb)|NoNewPrivs|Seccomp|Cpus_allowed):' /proc/self/status"),
    "terminal": observation("tty; field tty $$; { : </dev/tty; } 2>/dev/null || echo no terminal"),
    "descriptors": observation("ls /proc/self/fd | xargs"),
    # Only the standard signals count, because cron inherits what glibc does with its own from the test.
    "signals": observation(
        "grep -E '^Sig(Ign|Blk):' /proc/self/status | while read -r _ x; do echo $((0x$x % 2**31)); done"
    ),
    "sigpipe": Script('yes | head -n 1 >/dev/null; note "${PIPESTATUS[0]}"; finish'),
    "stdin-type": Script('note "$(stat -Lc %F /proc/$$/fd/0)"; finish'),
    "stdin-end": Script('read -r -t 60 line; note "$? $line"; finish'),
    "stdin-text": observation("cat", "{}%one%two"),
    "stdout-type": Script('note "$(stat -Lc %F /proc/$$/fd/1 /proc/$$/fd/2)"; finish'),
    "parent": observation("field comm $PPID"),
    "shell": observation("field args $PPID"),
    "session": observation('[ "$(field pgid $$)" = "$(field sid $$)" ] && pgrep -cs 0 "cron|python"'),
    "group-leader": observation("kill -0 -- -$$ 2>/dev/null && echo yes || echo no", "exec {}"),
    "home-name": Script('note "$(pgrep -fc "$0.home")"; finish', setting="HOME={}.home"),
}

CHILDREN = {
    "background": Script("{ after_exit; note survived; finish; } &"),
    "ampersand": Script("sleep 1; note survived; finish", "{} &"),
    "nohup": Script('[ $# = 1 ] && { sleep 1; note survived; finish; exit; }\nnohup "$0" daemon >/dev/null 2>&1 &'),
    "setsid": Script('[ $# = 1 ] && { sleep 1; note survived; finish; exit; }\nsetsid -f "$0" daemon'),
    "orphan": Script(
        '{ after_exit; me=$BASHPID; note "$(field args "$(field ppid $me)" | grep -c "m meshcron up")"; finish; } &'
    ),
    "wait": Script("for n in 1 2 3; do (sleep 0.$n; exit $n) & done; wait $!; note $?; wait; finish"),
    "kill-children": Script("sleep 600 & while kill $(jobs -p); do sleep 0.1; done 2>/dev/null; note ended; finish"),
    "kill-0": Script("trap '' TERM; kill 0; note sent; finish"),
    "kill-0-exec": Script("trap '' TERM; kill 0; sleep 0.5; note sent; finish", "exec {}"),
    "kill-0-hup": Script("trap '' HUP USR1; kill -HUP 0; kill -USR1 0; sleep 0.5; note sent; finish", "exec {}"),
}

OUTPUTS = {
    "both-streams": Script("echo one; echo two >&2; printf 'no line ending'; finish"),
    "failure": Script("echo no space left >&2; finish; exit 3", exit_code=3),
    "filter": Script(
        'exec > >(while read -r line; do echo "> $(echo "$line")"; done) 2>&1\n'
        "seq 50; echo error >&2; exec >&- 2>&-; wait $!; finish"
    ),
    "tee": Script('exec > >(tee "$0.notes") 2>&1; echo one; echo two >&2; exec >&- 2>&-; wait $!; finish'),
    "pipeline": Script("echo one; echo two >&2; finish", "{} 2>&1 | sed 's/^/> /'"),
    "exec-log": Script('echo before; exec >"$0.notes" 2>&1; echo one; echo two >&2; finish'),
    "swap-streams": Script('exec 3>&1 4>&2 >"$0.notes"; echo logged; echo shown >&3; echo error >&4; finish'),
    "dev-stderr": Script("echo one; { echo two >/dev/stderr; } 2>&1 | cat; echo three >/dev/stderr; finish"),
    "dev-append": Script("echo one; echo two >>/dev/stdout; finish"),
    "late-output": Script(
        'echo one; { until [ -e "$0.go" ] || [ ! -e "$0" ]; do sleep 0.2; done; echo late; finish; } &'
    ),
    "large": Script("seq 100000; finish"),
    "too-large": Script("seq 400000; finish"),
}

SCRIPTS = GUARDS | ATTRIBUTES | CHILDREN | OUTPUTS
