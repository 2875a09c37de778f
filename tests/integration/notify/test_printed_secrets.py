"""Jobs of every kind print a password by accident. No output, mail, webhook, log or file of the agent has it."""

from __future__ import annotations

import base64
import json
import os
import shlex
import sys
from pathlib import Path

import pytest

from tests.fake_engine import fake_engine
from tests.integration.agent.real_agent import RealAgent, meshcron, until_there, wait_for
from tests.integration.notify.loopback import Hook, Mailbox, Request
from tests.integration.notify.test_agents import add_receivers

pytestmark = pytest.mark.slow

PASSWORD = 'Zq7x\'Kw9v "Jü4m" <Yb2n>&Tr5c'

LEAKS = [
    *(b"Zq7x", b"Kw9v", b"Yb2n", b"Tr5c"),
    *(base64.b64encode(PASSWORD.encode()[skipped:])[4:16] for skipped in range(3)),
]
"""Every escaped form has the first four, and base64 has one of the others."""

ACCIDENTS = f"""
curl -sv -u "backup:$PW" SERVER 2>&1 | grep Authorization
curl -sv -G --data-urlencode "pw=$PW" SERVER 2>&1 | grep GET
LC_ALL=C bash -xc ': "$PW"; printf "%q\\n" "$PW"'
LC_ALL=C.UTF-8 bash -xc ': "$PW"; printf "%q\\n" "$PW"'
dash -xc ': "$PW"; export -p | grep "t PW="'
jq -nc '{{password: env.PW}}, (env.PW | @uri)'
{shlex.quote(sys.executable)} -I -S -c '
import json, os, subprocess, urllib.parse as url
password = os.environ["PW"]
print(json.dumps(password), url.quote(password), url.quote_plus(password))
print(json.dumps(password, ensure_ascii=False).translate({{ord(c): "\\\\u%04x" % ord(c) for c in "<>&"}}))  # as Go does
subprocess.run(["false", password], check=True)'
"""

MASKS = 17
"""How often ACCIDENTS prints the password."""


def echo(request: Request) -> tuple[int, dict[str, str], bytes]:
    """An error page that quotes the request's password in JSON, and in base64."""
    password = json.loads(request.body)["password"] if request.body else ""
    return 500, {}, json.dumps([password, repr(password), base64.b64encode(password.encode()).decode()]).encode()


def test_a_password_that_jobs_print_in_encoded_forms_appears_nowhere(tmp_path: Path) -> None:
    fake_engine(tmp_path / "docker", {"db": {}})
    (tmp_path / "docker.exec").write_text(
        'export "$(grep ^PW= "${2#*=}")"; while [ "$1" != /bin/sh ]; do shift; done; exec "$@"'
    )
    agent = RealAgent(tmp_path / "data", "--notify-local", "127.0.0.1")
    with Mailbox() as box, Hook() as hook, Hook(echo) as server:
        agent.start(PATH=f"{tmp_path}:{os.environ['PATH']}")
        try:
            add_receivers(agent, box, hook)
            agent.call("PUT", "/v1/secrets/PW", {"value": PASSWORD})
            accidents = ACCIDENTS.replace("SERVER", server.url)
            agent.add("shell", accidents, secrets={"PW": "variable"})
            agent.call("POST", "/v1/jobs/shell/run")
            assert "['false', '***']" in box.wait(1)[0].get_content()
            assert b"['false', '***']" in hook.wait(1)[0].body
            seen = run_other_jobs(agent, accidents, server.url, tmp_path / "go")
        finally:
            agent.stop()
    seen += [mail.get_content() for mail in box.mails] + [request.body.decode() for request in hook.requests]
    files = [path.read_bytes() for path in agent.directory.rglob("*") if path.is_file()]
    for content in [*map(str.encode, [*seen, agent.log]), *files]:
        assert not [leak for leak in LEAKS if leak in content], content[-4000:]


def run_other_jobs(agent: RealAgent, accidents: str, url: str, go: Path) -> list[str]:
    """Run the other kinds of job, and return what the agent shows of all jobs."""
    secrets = {"PW": "variable"}
    request = {"method": "POST", "url": url, "body": '{"password": "${PW}"}'}
    agent.add("echoed", "", secrets=secrets, executor="http", executor_config=request)
    agent.add("script", f"#!/bin/bash\n{accidents}", secrets=secrets, fail_on_output="Error")
    agent.add("container", accidents, secrets=secrets, container="db")
    agent.add("standalone", accidents, "@every 2s", secrets=secrets, standalone=True)
    agent.add("condition", secrets=secrets, only_if="""bash -xc 'false "$PW"'""", otherwise="skip")
    for name in ("echoed", "script", "container", "condition"):
        agent.call("POST", f"/v1/jobs/{name}/run")

    seen = []
    for name in ("shell", "echoed", "script", "container", "standalone"):
        ended = wait_for(lambda name=name: [one for one in agent.executions(name) if one["output"]], name)[0]
        seen += [json.dumps(ended), agent.client("GET", f"/v1/executions/{name}/{ended['id']}/output").body.decode()]
        assert seen[-1].count("***") >= (3 if name == "echoed" else MASKS), (name, seen[-1])
    wait_for(lambda: any("+ false '***'" in one["reason"] for one in agent.executions("condition")), "the condition")
    agent.call("POST", "/v1/jobs/standalone/toggle")

    halves = 'B=$(printf "u:%s" "$PW" | base64); printf "begun %.20s" "$B"; UNTIL; echo "${B#????????????????????}"'
    agent.add("live", halves.replace("UNTIL", until_there(go)), secrets=secrets)
    agent.call("POST", "/v1/jobs/live/run")
    path = f"/v1/executions/live/{wait_for(lambda: agent.executions('live'))[0]['id']}/output"
    assert wait_for(lambda: agent.client("GET", path).body) == b"begun dTp"
    go.touch()
    assert agent.client("GET", f"{path}?follow=true").body == b"begun dTp***\n"

    assert meshcron("exec", "--all", "--data-dir", agent.directory, "--", "PGPASSWORD=hunter2 false").returncode == 1
    assert "hunter2" not in agent.log
    return seen
