#!/usr/bin/env python3
"""What users and programs can rely on, written down from a running build, and checked against a later one.

    interface.py record MESHCRON >interface-480d0a9.json    # by the released build
    interface.py check MESHCRON interface-480d0a9.json      # by today's; prints what is gone, exit 1

MESHCRON is the command. It looks from outside only: commands and options, routes and methods, JSON fields, metrics,
configuration keys.
An option or key that became an alias still counts. Starts one agent on 127.0.0.1 with its data in a temporary folder.
"""

from __future__ import annotations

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
from collections.abc import Iterator
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
METHODS = ("GET", "POST", "PUT", "PATCH", "DELETE")
PATHS = """
/v1 /v1/jobs /v1/jobs/j /v1/jobs/j/run /v1/jobs/j/runs /v1/jobs/j/toggle /v1/jobs/j/executions /v1/jobs/j/executions/x
/v1/jobs/j/executions/x/output /v1/jobs/j/executions/x/kill /v1/executions/j /v1/executions/j/x
/v1/executions/j/x/output /v1/executions/j/x/kill /v1/runs/x /v1/runs/x/kill /v1/history /v1/busy /v1/members
/v1/members/x /v1/leave /v1/leader /v1/isleader /v1/explain?schedule=@daily /v1/tokens /v1/tokens/x /metrics /health
/ready
""".split()
ENV = {key: value for key, value in os.environ.items() if not key.startswith("MESHCRON_")}


def call(url: str, method: str = "GET", body: object = None, token: str = "") -> tuple[int, str, str]:
    """(status, Allow, body) of a request."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Authorization": f"Bearer {token}"}, method=method)
    try:
        with urllib.request.urlopen(request, timeout=10) as answer:
            return answer.status, "", answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.headers.get("Allow", ""), error.read().decode()


def commands(meshcron: str) -> dict[str, list[str]]:
    """Every command with its options, as the help lists them."""

    def help_of(*words: str) -> str:
        return subprocess.run([meshcron, *words, "--help"], capture_output=True, text=True, env=ENV, check=False).stdout

    def walk(*words: str) -> dict[str, list[str]]:
        text = help_of(*words)
        options = sorted(
            set(re.findall(r"(?m)^  (?:-\w, )?(--[\w-]+)", text)) | set(re.findall(r" / (--[\w-]+)", text))
        )
        found = {" ".join(words): options}
        if "COMMAND" in text.split("\n\n")[0]:
            listed = text[text.index("Options:") :] if words else text
            for name in re.findall(r"(?m)^  ([a-z][\w-]*)  ", listed):
                found |= walk(*words, name)
        return found

    return walk()


def keys(value: object, path: str = "") -> set[str]:
    """The paths of all fields of a JSON value."""
    if isinstance(value, list):
        return set().union(*(keys(one, path + "[]") for one in value)) if value else set()
    if not isinstance(value, dict):
        return {path}
    return set().union({path}, *(keys(one, f"{path}.{name}") for name, one in value.items()))


def served(meshcron: str, config: dict[str, Any] | None = None) -> dict[str, Any]:
    """Routes, JSON fields and metrics of one agent."""
    with tempfile.TemporaryDirectory() as folder:
        data = Path(folder, "data")
        settings = Path(folder, "agent.toml")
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
            until = time.monotonic() + 30
            while not (data / "agent.json").exists():
                if agent.poll() is not None or time.monotonic() > until:
                    said = agent.communicate()[1] if agent.poll() is not None else "after 30 s"
                    sys.exit(f"the agent does not start: {said}")
                time.sleep(0.1)
            url, token = (
                json.loads((data / "agent.json").read_text())["url"],
                (data / "local.token").read_text().strip(),
            )
            job = {
                "name": "j",
                "schedule": "@manually",
                "command": "echo hello",
                "tags": {"role": "web"},
                "env": {},
                "metadata": {},
            }
            assert call(url + "/v1/jobs?runoncreate=true", "POST", job, token)[0] == 201
            time.sleep(1.5)
            read = {
                name: json.loads(call(url + path, token=token)[2])
                for name, path in {
                    "status": "/v1/",
                    "job": "/v1/jobs/j",
                    "executions": "/v1/jobs/j/executions",
                    "members": "/v1/members",
                    "leader": "/v1/leader",
                    "explain": "/v1/explain?schedule=@daily",
                    "tokens": "/v1/tokens",
                }.items()
            }
            read["error"] = json.loads(
                call(url + "/v1/jobs", "POST", {"name": "x", "schedule": "60 * * * *", "command": "x"}, token)[2]
            )
            routes = {}
            for path in PATHS:
                _, allow, _ = call(url + path, "OPTIONS", token=token)
                routes[path] = sorted(set(re.findall("[A-Z]+", allow)) & set(METHODS))
            metrics = sorted(set(re.findall(r"(?m)^(meshcron_\w+)", call(url + "/metrics", token=token)[2])))
        finally:
            agent.terminate()
            agent.wait()
    return {"routes": routes, "fields": {name: sorted(keys(value)) for name, value in read.items()}, "metrics": metrics}


def lost(old: dict[str, Any], meshcron: str) -> Iterator[str]:
    """The parts of the recorded interface that this build lacks."""
    for command, options in old["commands"].items():
        for option in options or ["--help"]:
            words = [*command.split(), option, "1", "--help"]
            ended = subprocess.run([meshcron, *words], capture_output=True, text=True, env=ENV, check=False)
            unknown = re.search(r"(?i)no (?:such )?(?:option|command):? [\"']?([\w-]+)", ended.stderr)
            if unknown and unknown[1] in words[:-2]:  # the "1" may be taken for a command of a group
                yield f"command: meshcron {command} {option}"
    new = served(meshcron, old["configuration"])  # exits with the key's name if the agent refuses a key
    for path, methods in old["routes"].items():
        if gone := set(methods) - set(new["routes"][path]):
            yield f"route: {', '.join(sorted(gone))} {path}"
    for name, fields in old["fields"].items():
        for field in set(fields) - set(new["fields"][name]):
            yield f"field of {name}: {field}"
    for metric in set(old["metrics"]) - set(new["metrics"]):
        yield f"metric: {metric}"


def main() -> None:
    """Run `record` or `check`."""
    if len(sys.argv) == 3 and sys.argv[1] == "record":
        conf = HERE / "meshcron-480d0a9.toml"
        print(
            json.dumps(
                {
                    "commands": commands(sys.argv[2]),
                    **served(sys.argv[2]),
                    "configuration": tomllib.loads(conf.read_text()),
                },
                indent=1,
            )
        )
    elif len(sys.argv) == 4 and sys.argv[1] == "check":
        gone = sorted(lost(json.loads(Path(sys.argv[3]).read_text()), sys.argv[2]))
        print("\n".join(gone) or "all is there")
        sys.exit(bool(gone))
    else:
        sys.exit(__doc__)


if __name__ == "__main__":
    main()
