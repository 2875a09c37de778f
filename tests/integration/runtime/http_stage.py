"""Helpers for tests of the sender with real processes, but without an agent."""

from __future__ import annotations

import json
import os

from tests.integration.runtime.http_paths import SENDER, senders_of

DONE = "HTTP 200 OK\ndone\n"


def request(url, expect_body=None, **fields):
    """The fields of a launch. The request has no socket timeout, as if its job had a timeout."""
    config = {"url": url, "has_timeout": "true", **({"expectBody": expect_body} if expect_body else {})}
    return {"executor": "http", "payload": json.dumps(config), **fields}


def current_sender(stage):
    pid = stage.processes._starts._submitter._senders.current.pid
    [sender] = [process for process in senders_of(os.getpid()) if process.pid == pid]
    return sender


async def start_sender(stage, site):
    """Send one request, and return the sender."""
    site.traces = True
    await stage.output("", "first", **request(site.url))
    assert site.paths == [SENDER]
    site.asked.clear()
    site.paths.clear()
    return current_sender(stage)


async def submit(stage, url, execution_id="a", **fields):
    """Launch a request, and wait until it is in the sender or in its queue."""
    stage.launch("", execution_id, **request(url, **fields))
    await stage.until(lambda: execution_id in stage.processes._running)


def paths_asked(site):
    return [path for _, path, _, _ in site.asked]
