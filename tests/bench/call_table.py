"""The calls that `scripts/bench calls` times: at least one for each route, page, command and script.

`$name` is an attribute of `Placeholders` in call_placeholders.py, which prepares what the call needs.
tests/unit/test_bench_calls.py fails for an interface that has neither a call nor a reason in `UNTIMED`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass


@dataclass(frozen=True)
class Call:
    """A request (`GET /v1/jobs`), a command (`meshcron ls`) or a script (`scripts/job-list`)."""

    line: str
    body: object = None
    """The JSON of a request, or the standard input of a program."""
    _: KW_ONLY
    form: Mapping[str, object] | None = None
    """What a user changes in a form of the page before submitting it."""
    shows: str = ""
    """A text that the output must contain."""
    codes: tuple[int, ...] = ()
    """The statuses or exit codes of a success, unless they are 2xx, 303 for a form, or 0."""
    is_first: bool = False
    """The agent is restarted before the call, so that its caches are empty."""
    is_bulk: bool = False
    """The call reads or writes everything, so the limit at the usual size does not apply."""
    is_repeatable: bool = True
    """Otherwise `--against` leaves it out."""
    variables: Mapping[str, str] | None = None
    """Additional environment variables of a program."""
    note: str = ""

    @property
    def name(self) -> str:
        return self.line + (f" ({self.note})" if self.note else "") + (" (first)" if self.is_first else "")


JOB = {"name": "$new", "schedule": "0 0 1 1 *", "command": "true"}
RECEIVER = {"kind": "webhook", "to": "$webhook", "every_job": False}
PROBLEMS = (0, 1)
"""The exit codes of a command that reports problems, which the data has."""

COMPLETION = Call(
    "meshcron",
    variables={"_MESHCRON_COMPLETE": "bash_complete", "COMP_WORDS": "meshcron s", "COMP_CWORD": "1"},
    shows="status",
    note="completing a command",
)
"""Only `--against` makes this call."""

FIRST_READS = (
    Call("GET /ui", shows="Overview", is_first=True),
    Call("GET /ui/jobs", shows="job-", is_first=True),
    Call("GET /v1/jobs?recent=30", shows="$job", is_first=True),
    Call("GET /metrics", shows="meshcron_", is_first=True),
    Call("meshcron ls", shows="$job", is_first=True),
    Call("meshcron doctor", shows="clock", codes=PROBLEMS, is_first=True),
)

API_READS = (
    *(
        Call(f"GET {path}")
        for path in """
            /v1 /v1/jobs/$job/runs /v1/backup/last /v1/changes /v1/history/counts /v1/busy /v1/invitations /v1/advice
            /v1/advice/containers /v1/containers /v1/jobs/$job/next /v1/pause /v1/standalone /v1/local/jobs /v1/leader
            /v1/isleader /v1/diagnosis /v1/explain?schedule=@daily /v1/upcoming /v1/upcoming?hours=168
            /v1/match?tags=role=web /v1/day /v1/stats /v1/stats?days=30 /v1/stats/health /v1/notify /v1/notify/hook
            /v1/secrets /v1/secrets/PASSWORD /v1/cluster-key /v1/tokens /v1/openapi.json /v1/audit /v1/calendars
            /v1/calendars/holidays /v1/monitors /v1/jobs?health=failed /v1/jobs?_sort=next&_end=25 /v1/history
            /v1/history?status=failed /v1/history?status=killed /v1/history?agent=machine-2 /metrics /debug/vars
            /health /ready
        """.split()
    ),
    Call("GET /v1/jobs", shows="$job"),
    Call("GET /v1/jobs?recent=30", shows="$job"),
    Call("GET /v1/jobs?short", shows="$job"),
    Call("GET /v1/jobs?q=chain", shows="chain-1"),
    Call("GET /v1/jobs/$job", shows="$job"),
    Call("GET /v1/jobs/$chain_end", shows="$chain_end"),
    Call("GET /v1/jobs/long-history", shows="long-history"),
    Call("GET /v1/jobs/long-history/executions", shows="machine-"),
    Call("GET /v1/jobs/long-history/executions?_sort=started_at&_end=25", shows="machine-"),
    Call("GET /v1/executions/long-history", shows="machine-"),
    Call("GET /v1/history?job=long-history", shows="machine-"),
    Call("GET /v1/jobs/long-history/times?since=$yesterday"),
    Call("GET /v1/jobs/excluded/times?since=1970-01-02T00:00:00Z", codes=(200, 400)),
    Call("GET /v1/jobs/long-output/executions/$output_execution", shows="line"),
    Call("GET /v1/executions/long-output/$output_execution", shows="line"),
    Call("GET /v1/jobs/long-output/executions/$output_execution/output", shows="last line"),
    Call("GET /v1/executions/long-output/$output_execution/output", shows="last line"),
    Call("GET /v1/runs/$output_run", shows="long-output"),
    Call("GET /v1/runs/$output_run/result", shows="success"),
    Call("GET /v1/runs/$chain_run/chain", shows="chain-2"),
    Call("GET /v1/runs/$chain_run/result?chain=true", shows="chain-2"),
    Call("GET /v1/members", shows="machine-2"),
    Call("GET /v1/events", note="until its first line"),
    Call("GET /v1/export", shows="$job"),
    Call("GET /v1/backup", is_bulk=True),
)

PAGES = (
    *(
        Call(f"GET {path}", shows="</html>")
        for path in """
            /ui /ui?rows=all /ui?range=7d /ui/upcoming /ui/jobs /ui/jobs?q=chain /ui/jobs?sort=next /ui/jobs/$job
            /ui/jobs/long-history /ui/jobs/long-output /ui/jobs/chain-1 /ui/jobs/$chain_end /ui/jobs/$job/edit
            /ui/jobs/$chain_end/edit /ui/jobs/$job/rename /ui/changes /ui/changes/$change /ui/new /ui/import
            /ui/calendars /ui/calendars/holidays /ui/history /ui/history?job=long-history /ui/history?q=absent
            /ui/history?status=failed /ui/machines /ui/agents /ui/machines/machine-1 /ui/machines/machine-2
            /ui/settings /ui/secrets/PASSWORD /ui/audit /ui/receivers/hook /ui/runs/$output_run /ui/runs/$chain_run
            /docs
        """.split()
    ),
    Call("GET /", codes=(302, 303)),
    Call("GET /ui/login", codes=(200, 303)),
    Call("GET /ui/static/$static_version/style.css", shows="color"),
    Call("GET /ui/absent", codes=(404,)),
    Call("GET /ui/absent/page", codes=(404,)),
)

READING_PROGRAMS = (
    *(
        Call(f"meshcron {arguments}")
        for arguments in (
            *("changes", "next $job", "explain @daily", "monitor ls", "history", "history --problems", "invite ls"),
            *("calendar ls", "calendar show holidays", "notify ls", "secret ls", "token list", "token netrc", "ui"),
            *("tag machine-1", "key show", "key new", "config list", "config get name"),
        )
    ),
    Call("meshcron ls", shows="$job"),
    Call("meshcron ls --wide", shows="$job"),
    Call("meshcron show $chain_end", shows="$chain_end"),
    Call("meshcron show long-history", shows="long-history"),
    Call("meshcron history long-history", shows="machine-"),
    Call("meshcron output long-output", shows="last line"),
    Call("meshcron export", shows="$job"),
    Call("meshcron status", shows="machine", codes=PROBLEMS),
    Call("meshcron doctor", shows="clock", codes=PROBLEMS),
    Call("meshcron members ls", shows="machine-2"),
    Call("meshcron backup $new_file", is_bulk=True),
    Call("scripts/api GET /v1", shows="machine-1"),
    Call("scripts/cluster-status", shows="machine-2"),
    Call("scripts/executions long-history", shows="machine-"),
    Call("scripts/job-list", shows="$job"),
    Call("scripts/job-show $job", shows="$job"),
)

API_WRITES = (
    Call("POST /v1/jobs", JOB),
    Call("POST /v1/jobs?hints=true", JOB | {"schedule": "", "parent_job": "$chain_end"}, note="extends the chain"),
    Call("POST /v1/jobs", JOB | {"fail_on_output": "$wide_pattern"}, codes=(201, 400), note="200 wide classes"),
    Call("PATCH /v1/jobs", JOB),
    Call("PUT /v1/jobs/$new", JOB),
    Call("PATCH /v1/jobs/chain-1", {"description": "$new"}),
    Call("DELETE /v1/jobs/$spare"),
    Call("POST /v1/jobs/$spare"),
    Call("POST /v1/jobs/$spare/run"),
    Call("POST /v1/jobs/$spare/run-on", {"agents": ["machine-1"]}),
    Call("POST /v1/jobs/$spare/run-as-of", {"time": "$yesterday"}),
    Call("POST /v1/jobs/$running/kill"),
    Call("POST /v1/jobs/$running/executions/$running_execution/kill"),
    Call("POST /v1/executions/$running/$running_execution/kill"),
    Call("POST /v1/runs/$running_run/kill"),
    Call("POST /v1/runs/$spare_run/rerun", {}),
    Call("POST /v1/jobs/$spare/toggle"),
    Call("POST /v1/jobs/$spare/rename", {"new_name": "$new"}),
    Call("POST /v1/jobs/$failed/seen", {}),
    Call("DELETE /v1/executions/$failed"),
    Call("POST /v1/exec", {"command": "true", "agents": ["machine-1"]}),
    Call("POST /v1/monitors/$monitor/url"),
    *(
        Call(f"{method} /ping/$ping_secret{signal}")
        for method in ("GET", "POST", "PUT", "PATCH")
        for signal in ("", "/0")
    ),
    Call("POST /v1/restore", [JOB]),
    Call("PUT /v1/backup/last", {"taken_at": "$now"}),
    Call("POST /v1/apply", {"jobs": [JOB], "source": "$new", "kept": []}),
    Call("POST /v1/apply", {"jobs": "$exported", "source": "all", "dry_run": True}, note="100 jobs"),
    Call("POST /v1/changes/$change/revert", {}),
    Call("POST /v1/import", {"crontab": "$crontab", "user": "", "agent": "machine-1", "timezone": "UTC"}),
    Call("POST /v1/invitations", {}),
    Call("DELETE /v1/invitations/$invitation"),
    Call("PATCH /v1/members/machine-1/tags", {"rack": "$new"}),
    Call("PUT /v1/calendars/$new", {"text": "$days"}),
    Call("DELETE /v1/calendars/$calendar"),
    Call("POST /v1/pause", {"jobs": ["$spare"]}),
    Call("POST /v1/toggle", {"jobs": ["$spare"], "disabled": True}),
    Call("POST /v1/unpause", {"jobs": ["$paused"]}),
    Call("POST /v1/local/pause", {"jobs": ["$standalone"]}),
    Call("POST /v1/local/unpause", {"jobs": ["$standalone"]}),
    Call("POST /v1/notify", RECEIVER | {"name": "$new"}),
    Call("PUT /v1/notify/$new", RECEIVER),
    Call("DELETE /v1/notify/$receiver"),
    Call("POST /v1/notify/hook/test", {}),
    Call("POST /v1/secrets", {"variables": [{"API_PASSWORD": "$new"}], "suffix": "$new"}),
    Call("PUT /v1/secrets/$new", {"value": "correct horse"}),
    Call("DELETE /v1/secrets/$secret"),
    Call("POST /v1/tokens", {"name": "$new", "role": "viewer"}),
    Call("DELETE /v1/tokens/$token"),
    Call("POST /v1/login-links", {}),
)

FORMS = (
    Call("POST /ui", form={"do": "resume"}),
    Call("POST /ui/jobs", form={"do": "disable", "pick": "$spare"}),
    Call("POST /ui/jobs/$spare", form={"do": "run"}),
    Call("POST /ui/jobs/$spare/edit", form={"command": "false"}),
    Call("POST /ui/jobs/$spare/rename", form={"new_name": "$new"}),
    Call("POST /ui/changes/$change", form={"revision": None}),
    Call("POST /ui/new", form=JOB | {"where": "=machine-1"}),
    Call("POST /ui/import", form={"crontab": "$crontab"}, shows="uptime", codes=(200,)),
    Call("POST /ui/calendars", form={"name": "$new", "text": "$days"}),
    Call("POST /ui/calendars/$calendar", form={"text": "2040-01-01"}),
    Call("POST /ui/machines", form={"do": "invite"}),
    Call("POST /ui/agents", form={"do": "invite"}),
    Call("POST /ui/machines/machine-2", form={"do": "ask-remove"}, shows="Remove", codes=(200,)),
    Call("POST /ui/settings", form={"do": "revoke", "id": "$token"}),
    Call("POST /ui/secrets/$secret", form={"value": "battery staple"}),
    Call("POST /ui/receivers/hook", form={}),
    Call("POST /ui/runs/$running_run", form={"do": "kill"}),
)

WRITING_PROGRAMS = (
    *(
        Call(f"meshcron {arguments}")
        for arguments in (
            *(
                "add $new @yearly true --one",
                "set $spare --retries 2",
                "rename $spare $new",
                "rm $spare",
                "toggle $spare",
            ),
            *("edit $spare", "run $spare --wait", "exec --agent machine-1 true", "kill $running", "pause $spare"),
            *("acknowledge $failed", "resume $paused", "changes --revert $change --yes", "invite rm $invitation"),
            *("monitor add $new @yearly", "monitor rm $monitor", "monitor url $monitor", "apply --file $job_file"),
            *("import crontab $crontab_file --yes", "import dkron $dkron_file --tz UTC", "calendar rm $calendar"),
            *("calendar set $new $days_file", "notify add $new $webhook --only-named", "notify rm $receiver"),
            *("notify test hook", "secret rm $secret", "token add $new --role viewer", "token rm $token"),
            *("members reassign $former_machine machine-1", "config set log_level info", "config unset log_level"),
        )
    ),
    Call("meshcron secret set $new", "correct horse"),
    Call("meshcron apply --file $exported_file --dry-run", is_bulk=True),
    Call("scripts/job-add $new @yearly true"),
    Call("scripts/job-rm $spare"),
    Call("scripts/job-run --wait $spare"),
    Call("scripts/job-toggle $spare"),
    Call("scripts/smoke-test"),
)

LAST_WRITES = (
    Call("meshcron disable --all"),
    Call("meshcron enable --all"),
    Call("DELETE /v1/jobs/long-history/executions"),
    Call("DELETE /v1/members/machine-9"),
    Call("meshcron members rm machine-10", is_repeatable=False),
    Call("POST /v1/secrets-key", {"key": "A" * 43 + "="}),
)
"""These change the seeded data."""

CALLS = (*FIRST_READS, *API_READS, *PAGES, *READING_PROGRAMS, *API_WRITES, *FORMS, *WRITING_PROGRAMS, *LAST_WRITES)

UNTIMED: Mapping[str, tuple[str, ...]] = {
    "changes the system or its service": (
        *("meshcron install", "meshcron uninstall", "meshcron service restart", "meshcron service start"),
        *("meshcron service stop", "meshcron service supervise"),
    ),
    "needs cron, and changes the user's real crontab": ("meshcron crontab",),
    "starts an agent, which the figures starting and many time": ("meshcron up",),
    "needs a stopped agent, or another cluster": ("meshcron join", "meshcron restore", "meshcron recover"),
    "ends the agent's membership": ("meshcron leave", "POST /v1/leave"),
    "needs all machines online": ("meshcron key rotate", "POST /v1/cluster-key/rotate"),
    "broadcasts on the LAN": ("meshcron wake", "POST /v1/members/{name}/wake"),
    "needs an agent that listens beyond loopback": ("meshcron certificate",),
    "needs containers with Ofelia's labels": ("meshcron import ofelia",),
    "needs a browser's session, and reads no job, run or machine": (
        *("POST /ui/login", "GET /ui/remember", "POST /ui/remember", "POST /ui/logout"),
    ),
}
"""Why an interface has no call."""
