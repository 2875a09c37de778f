#!/usr/bin/env python3
"""Records the public interface of a build, and checks that a later build still has all of it.

    interface.py record MESHCRON >interface-COMMIT.json    # with the released build
    interface.py check MESHCRON interface-*.json           # with the current build; prints what is gone, exits with 1

MESHCRON is the command. The script looks from outside only: commands and options, routes and methods, JSON fields,
metrics and their labels, names and parameters of the OpenAPI operations, and configuration keys. An option or key that
became an alias still counts. For each file, it starts one agent on 127.0.0.1 with a temporary data directory.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
import time
import tomllib
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path

METHODS = ("GET", "POST", "PUT", "PATCH", "DELETE")
PATHS = """
/v1 /v1/jobs /v1/jobs/j /v1/jobs/j/run /v1/jobs/j/runs /v1/jobs/j/toggle /v1/jobs/j/executions /v1/jobs/j/executions/x
/v1/jobs/j/executions/x/output /v1/jobs/j/executions/x/kill /v1/executions/j /v1/executions/j/x
/v1/executions/j/x/output /v1/executions/j/x/kill /v1/runs/x /v1/runs/x/kill /v1/history /v1/busy /v1/members
/v1/members/x /v1/leave /v1/leader /v1/isleader /v1/explain?schedule=@daily /v1/tokens /v1/tokens/x /metrics /health
/ready /v1/jobs/j/seen /v1/jobs/j/run-on /v1/jobs/j/next /v1/export /v1/apply /v1/import /v1/restore /v1/exec
/v1/history/counts /v1/day /v1/upcoming /v1/pause /v1/unpause /v1/calendars /v1/calendars/x /v1/notify /v1/notify/x
/v1/notify/x/test /v1/secrets /v1/secrets/x /v1/secrets-key /v1/login-links /v1/match /v1/openapi.json /v1/stats
/v1/events /v1/audit /debug/vars /v1/jobs/j/rename /v1/monitors /v1/monitors/j/url /v1/standalone /v1/local/jobs
/v1/local/pause /v1/local/unpause /v1/cluster-key /v1/cluster-key/rotate /v1/backup /v1/backup/last /v1/invitations
/v1/invitations/x /v1/members/x/tags /v1/members/x/wake /v1/containers /v1/diagnosis /v1/advice /v1/advice/containers
/v1/stats/health
""".split()
JOB = {
    "name": "j",
    "schedule": "@manually",
    "command": "echo hello",
    "tags": {"role": "web"},
    "env": {},
    "metadata": {},
}
STORED = [  # so that no list is empty; the receiver gets no notifications, and the http job never runs
    ("PUT", "/v1/secrets/S", {"value": "a secret"}),
    ("PUT", "/v1/calendars/c", {"text": "2001-01-01 a day"}),
    (
        "POST",
        "/v1/notify",
        {"name": "r", "to": "r@example.org", "server": "smtp://mail.example.org", "every_job": False},
    ),
    ("POST", "/v1/jobs", {"name": "later", "schedule": "@hourly", "command": "true", "secrets": ["S"], "skip": ["c"]}),
    (
        "POST",
        "/v1/jobs",
        {
            "name": "url",
            "schedule": "@manually",
            "executor": "http",
            "executor_config": {"url": "https://example.org/"},
        },
    ),
    ("PATCH", "/v1/jobs/later", {"retries": 1}),
    (
        "POST",
        "/v1/jobs",
        {"name": "advised", "schedule": "@manually", "command": "docker exec db true", "timeout": "1h"},
    ),
    (
        "POST",
        "/v1/jobs",
        {
            "name": "warned",
            "schedule": "@manually",
            "warning_exit_codes": [24],
            "command": "dd if=/dev/zero of=/dev/null bs=256M count=1; exit 24",  # enough memory to get a peak recorded
        },
    ),
    ("POST", "/v1/jobs/warned/run?wait=50", None),
    ("POST", "/v1/pause", {"jobs": ["url"]}),
    ("POST", "/v1/pause", {"tag": "role=db"}),
]
REQUESTS = {  # name: the path of a GET, or the path and the body of a POST
    "status": "/v1/",
    "job": "/v1/jobs/j",
    "executions": "/v1/jobs/j/executions",
    "members": "/v1/members",
    "leader": "/v1/leader",
    "explain": "/v1/explain?schedule=@daily",
    "tokens": "/v1/tokens",
    "error": ("/v1/jobs", {"name": "x", "schedule": "60 * * * *", "command": "x"}),
}
MORE_REQUESTS = {  # these need STORED
    "http job": "/v1/jobs/url",
    "jobs with recent runs": "/v1/jobs?recent=5&id=j",
    "next": "/v1/jobs/later/next",
    "export": "/v1/export",
    "history": "/v1/history?job=j",
    "counts": "/v1/history/counts",
    "day": "/v1/day",
    "upcoming": "/v1/upcoming",
    "pause": "/v1/pause",
    "calendars": "/v1/calendars",
    "receivers": "/v1/notify",
    "secrets": "/v1/secrets",
    "match": "/v1/match",
    "stats": "/v1/stats",
    "health of all jobs": "/v1/stats/health",
    "advice": "/v1/advice",
    "job with a warning": "/v1/jobs?recent=5&id=warned",
    "executions with a warning": "/v1/jobs/warned/executions",
    "audit": "/v1/audit",
    "expvar": "/debug/vars",
    "apply": ("/v1/apply", {"jobs": [{**JOB, "retries": 1}], "dry_run": True}),
    "import": ("/v1/import?dry_run=true", {"crontab": "0 3 * * * root true\n"}),
    "new token": ("/v1/tokens", {"name": "t", "role": "viewer"}),
    "login link": ("/v1/login-links", {}),
}
ENV = {key: value for key, value in os.environ.items() if not key.startswith("MESHCRON_")}


def call(url, method="GET", body=None, token=""):
    """Sends a request, and returns the status, the Allow header and the body of the response."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Authorization": f"Bearer {token}"}, method=method)
    try:
        with urllib.request.urlopen(request, timeout=60) as response:
            return response.status, "", response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.headers.get("Allow", ""), error.read().decode()


@cache
def help_of(meshcron, command):
    """The help of a command, such as "token add"; empty if there is no such command."""
    return subprocess.run(
        [meshcron, *command.split(), "--help"], capture_output=True, text=True, env=ENV, check=False
    ).stdout


def options_in(text):
    """The options that a help lists below its first heading. A line of the description may begin with an option too."""
    text = "".join(re.split(r"(?m)^\w.*:$", text, maxsplit=1)[1:])
    return sorted(set(re.findall(r"(?m)^  (?:-\w, )?(--[\w-]+)", text)) | set(re.findall(r" / (--[\w-]+)", text)))


def commands(meshcron, command=""):
    """Every command with its options, as the help lists them."""
    text = help_of(meshcron, command)
    found = {command: options_in(text)}
    if "COMMAND" in text.split("\n\n")[0]:
        listed = text[text.index("Options:") :] if command else text
        for name in re.findall(r"(?m)^  ([a-z][\w-]*)  ", listed):
            found |= commands(meshcron, f"{command} {name}".strip())
    return found


def keys(value, path=""):
    """The paths of all fields of a JSON value."""
    if isinstance(value, list):
        return set().union(*(keys(one, path + "[]") for one in value)) if value else set()
    if not isinstance(value, dict):
        return {path}
    return set().union({path}, *(keys(one, f"{path}.{name}") for name, one in value.items()))


def wait_for(what, condition):
    """Waits for the condition, and exits the program if it does not hold within 90 s."""
    until = time.monotonic() + 90
    while not condition():
        if time.monotonic() > until:
            sys.exit(f"not within 90 s: {what}")
        time.sleep(0.1)


def operations(document):
    """The name and the parameters of each OpenAPI operation: generated clients are made of them."""
    return {
        f"{method.upper()} {path}": [one["operationId"], *sorted(each["name"] for each in one.get("parameters", []))]
        for path, methods in document["paths"].items()
        for method, one in methods.items()
    }


def served(meshcron, config=None, paths=PATHS, more=True):
    """Starts an agent, and returns its routes, JSON fields and metrics. Without `more`, it uses only requests that the
    first release supported."""
    with tempfile.TemporaryDirectory() as directory:
        data = Path(directory, "data")
        settings = Path(directory, "agent.toml")
        own = {
            "http": "127.0.0.1:0",
            "bind": "127.0.0.1",
            "no_mdns": True,
            "gate_port": 0,
            "mesh_port": 0,
            "pub_port": 0,
        }
        written = {**(config or {}), **own, "data_dir": str(data), "name": "one", "tag": ["role=web"]}
        settings.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in written.items()))
        agent = subprocess.Popen(
            [meshcron, "up", "--config", settings],
            env=ENV,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            text=True,
        )
        try:
            until = time.monotonic() + 90
            while not (data / "agent.json").exists():
                if agent.poll() is not None or time.monotonic() > until:
                    why = agent.stderr.read() if agent.poll() is not None else "after 90 s"
                    sys.exit(f"the agent does not start: {why}")
                time.sleep(0.1)
            url, token = (
                json.loads((data / "agent.json").read_text())["url"],
                (data / "local.token").read_text().strip(),
            )
            wait_for("the agent is ready", lambda: call(url + "/ready")[0] == 200)
            assert call(url + "/v1/jobs?runoncreate=true", "POST", JOB, token)[0] == 201
            wait_for("a job has run", lambda: json.loads(call(url + "/v1/jobs/j", token=token)[2])["success_count"])
            for method, path, body in STORED if more else []:
                status, _, response = call(url + path, method, body, token)
                if status >= 300:
                    sys.exit(f"refused: {method} {path} {json.dumps(body)}: {response}")
            read = {}
            for name, spec in (REQUESTS | MORE_REQUESTS if more else REQUESTS).items():
                method, path, body = ("GET", spec, None) if isinstance(spec, str) else ("POST", *spec)
                read[name] = json.loads(call(url + path, method, body, token)[2])
            routes = {}
            for path in paths:
                _, allow, _ = call(url + path, "OPTIONS", token=token)
                routes[path] = sorted(set(re.findall("[A-Z]+", allow)) & set(METHODS))
            samples = re.findall(r"(?m)^(meshcron_\w+)(.*)", call(url + "/metrics", token=token)[2])
            metrics = {name for name, _ in samples}
            metrics |= {f"{name}{{{label}}}" for name, rest in samples for label in re.findall(r'[{,](\w+)="', rest)}
            described = operations(json.loads(call(url + "/v1/openapi.json", token=token)[2])) if more else {}
        finally:
            agent.terminate()
            agent.wait()
    fields = {name: sorted(keys(value)) for name, value in read.items()}
    return {"routes": routes, "fields": fields, "metrics": sorted(metrics), "operations": described}


def lost(old, meshcron):
    """Yields each part of the recorded interface `old` that the current build lacks."""
    with ThreadPoolExecutor(4) as pool:
        helps = list(pool.map(lambda command: help_of(meshcron, command), old["commands"]))
    for (command, options), text in zip(old["commands"].items(), helps, strict=True):
        listed = options_in(text) if re.match(rf"Usage: \S+ {re.escape(command)} ?\[", text) else []
        for option in set(options or ["--help"]) - set(listed):  # it may be an alias
            args = [*command.split(), option, "1", "--help"]
            ended = subprocess.run([meshcron, *args], capture_output=True, text=True, env=ENV, check=False)
            unknown = re.search(r"(?i)(?:no|no such|unknown) (?:option|command):? [\"']?([\w-]+)", ended.stderr)
            if unknown and unknown[1] in args[:-2]:  # the "1" may be taken for a command of a group
                yield f"command: meshcron {command} {option}"
    # If the agent rejects a recorded configuration key, the program exits here with an error that names the key.
    new = served(meshcron, old["configuration"], old["routes"], more="operations" in old)
    for path, methods in old["routes"].items():
        if gone := set(methods) - set(new["routes"][path]):
            yield f"route: {', '.join(sorted(gone))} {path}"
    for name, fields in old["fields"].items():
        for field in set(fields) - set(new["fields"][name]):
            yield f"field of {name}: {field}"
    for metric in set(old["metrics"]) - set(new["metrics"]):
        yield f"metric: {metric}"
    for operation, names in old.get("operations", {}).items():
        for name in set(names) - set(new["operations"].get(operation, [])):
            yield f"OpenAPI, {operation}: {name}"


def main():
    """Run `record` or `check`."""
    if len(sys.argv) == 3 and sys.argv[1] == "record":
        conf = subprocess.run(
            [sys.argv[2], "up", "--print-config"], capture_output=True, text=True, env=ENV, check=True
        ).stdout
        print(
            json.dumps(
                {"commands": commands(sys.argv[2]), **served(sys.argv[2]), "configuration": tomllib.loads(conf)},
                indent=1,
            )
        )
    elif len(sys.argv) >= 4 and sys.argv[1] == "check":
        gone = sorted({each for file in sys.argv[3:] for each in lost(json.loads(Path(file).read_text()), sys.argv[2])})
        print("\n".join(gone) or "all is there")
        sys.exit(bool(gone))
    else:
        sys.exit(__doc__)


if __name__ == "__main__":
    main()
