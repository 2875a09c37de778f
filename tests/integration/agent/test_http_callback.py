"""The recipe for a one-shot callback in docs/http-jobs.md works, on a real agent and against a real server."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler

from tests.integration.agent.http_site import agent, site
from tests.integration.agent.real_agent import ROOT, meshcron, wait_for

__all__ = ["agent", "site"]

NEVER = "0001-01-01T00:00:00Z"
RESPONSES = [(503, b"try later"), (200, b"Sign in"), (200, b"closed")]


class Shop(BaseHTTPRequestHandler):
    """Gives the RESPONSES in order, and then repeats the last."""

    def do_POST(self):
        status, body = RESPONSES[min(len(self.server.asked), len(RESPONSES) - 1)]
        self.server.asked.append((self.path, self.headers["Authorization"], self.headers["Idempotency-Key"]))
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def recipe(changes):
    """The job of the recipe, with each key of `changes` replaced by its value."""
    section = (ROOT / "docs/http-jobs.md").read_text().split("\n## Send a callback once")[1]
    text = re.search(r"```yaml\n(.*?)```", section, re.DOTALL)[1]
    for old, new in changes.items():
        assert old in text
        text = text.replace(old, new)
    return text


def test_the_callback_of_the_manual_is_retried_with_one_key_and_then_deleted(agent, site, tmp_path):
    """The job is two hours late, which only its own start deadline allows. The server returns an error, then a sign-in
    page, and then succeeds. If the same job is stored again afterwards, it has no next run."""
    site.RequestHandlerClass = Shop
    due = datetime.now(UTC) - timedelta(hours=2)
    changes = {
        "https://shop.example.org": site.url,
        "2030-01-31T18:00:00Z": f"{due:%Y-%m-%dT%H:%M:%SZ}",
        "retry_delay: 30s": "retry_delay: 100ms",
    }
    (tmp_path / "job.yaml").write_text(recipe(changes))
    apply = ("apply", "-f", tmp_path / "job.yaml", "--data-dir", agent.directory)
    agent.call("PUT", "/v1/secrets/API_TOKEN", {"value": "open-sesame"})

    applied = meshcron(*apply)
    assert applied.returncode == 0, applied.stderr
    wait_for(lambda: not agent.call("GET", "/v1/jobs"), "the deletion of the job")

    assert meshcron(*apply).returncode == 0
    assert agent.call("GET", "/v1/jobs/close-sale-4711")["next"] == NEVER
    assert agent.executions("close-sale-4711") == []
    assert site.asked == [("/sales/4711/close", "Bearer open-sesame", "close-sale-4711")] * len(RESPONSES)
