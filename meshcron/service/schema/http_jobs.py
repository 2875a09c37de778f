"""Checks the request of a job with the executor `http`. The keys are those of Dkron's executor.

runtime/processes/http_request.py sends the request.
"""

from __future__ import annotations

import json
import re
from urllib.parse import urlsplit

from msgspec.structs import replace

from meshcron.domain.job_fields import ALL_FIELDS, REQUEST_FIELDS
from meshcron.domain.model import Job
from meshcron.domain.request_variables import VARIABLE
from meshcron.errors import InvalidRequest, MissingField
from meshcron.service.job_metadata import is_from_user
from meshcron.service.schema import fields, job_json

KEYS = tuple(field.name for field in REQUEST_FIELDS)
"""The members of `executor_config` that describe the request."""

_URL = job_json.reader(ALL_FIELDS["executor_config.url"])
_PATTERN = job_json.reader(ALL_FIELDS["executor_config.expectBody"])

HEADERS = "executor_config.headers"
HEADERS_HINT = 'use an array such as ["Content-Type: application/json"]'

_HEADER = re.compile(r"[\w!#$%&'*+.^`|~-]+ *:[^\x00-\x08\x0a-\x1f]*", re.ASCII)
_CODES = re.compile(r" *[1-5][0-9]{2}( *, *[1-5][0-9]{2})* *")
_METHOD = re.compile(r"[A-Za-z]{0,32}")
_CREDENTIAL = r"(?:password|passwd|secret|token|api[_-]?key|authorization)"
_CREDENTIALS = re.compile(
    rf"""^https?://[^/?#:]*:([^/?#]+)@  # the login of a URL
    | {_CREDENTIAL}(?: =([^&\s"]+) | "\s*:\s*"([^"]+) | \ *:([^"\n]+) )  # a parameter, a JSON member, a header""",
    re.IGNORECASE | re.VERBOSE,
)


def as_text(key: str, value: object) -> object:
    """Converts a member of `executor_config` to its stored form. Headers may come as a map or list, codes as a list."""
    if key == "headers" and isinstance(value, dict):
        value = [f"{name}: {text}" for name, text in fields.texts(value, HEADERS).items()]
    if key == "expectCode" and isinstance(value, list):
        return ",".join(map(str, value))
    return json.dumps(value, ensure_ascii=False) if key == "headers" and isinstance(value, list) else value


def checked(job: Job) -> Job:
    """The job with its headers as a JSON array. Raises InvalidRequest if it does not describe a valid request."""
    config = job.executor_config or {}
    if job.command.strip():
        raise InvalidRequest("command", "does not run in a job with the executor http", "remove it, or the executor")
    if job.payload:
        raise InvalidRequest("payload", "is not sent by the executor http", "use executor_config.body")
    _check_url(config.get("url", ""), "executor_config.url")
    _PATTERN(config.get("expectBody", ""), "executor_config.expectBody")
    if not _METHOD.fullmatch(config.get("method", "")):
        raise InvalidRequest("executor_config.method", "is not an HTTP method", "use GET, POST, PUT or DELETE")
    if not _CODES.fullmatch(config.get("expectCode") or "200"):
        raise InvalidRequest(
            "executor_config.expectCode",
            "is not a list of status codes",
            'use a code such as "200", or a list such as "200,204"',
        )
    fields.flag_word(config.get("tlsNoVerifyPeer") or "false", "executor_config.tlsNoVerifyPeer")
    if not config.get("headers"):
        return job
    return replace(job, executor_config=config | {"headers": _headers(config["headers"])})


def literal_credentials(job: Job) -> list[str]:
    """A warning for each part of an http job that seems to contain a password or token instead of a variable."""
    config = (job.executor_config or {}) if job.executor == "http" else {}
    remedy = "store it with meshcron secret set NAME, add NAME to the job's secrets, and write ${NAME} in its place"
    if is_from_user(job):  # a user token cannot use secrets
        remedy = "send the request with a command that reads it from a file of yours, such as curl --config FILE"
    return [
        f"executor_config.{key} seems to contain a password or token, which every viewer can read; {remedy}"
        for key in ("url", "headers", "body")
        if any(not VARIABLE.search("".join(found)) for found in _CREDENTIALS.findall(config.get(key, "")))
    ]


def _check_url(url: str, path: str) -> None:
    hint = "use an address such as https://example.org/cron"
    if not _URL(url, path):
        raise MissingField(path, hint)
    if VARIABLE.match(url):  # the whole address may be a secret
        return
    try:
        parts = urlsplit(VARIABLE.sub("1", url))
        is_valid = parts.scheme in {"http", "https"} and parts.hostname and parts.port != 0 and " " not in parts.netloc
    except ValueError:
        is_valid = False
    if not is_valid:
        raise InvalidRequest(path, "is not an address with http:// or https://", hint)


def _headers(text: str) -> str:
    """The headers as a JSON array. `text` is such an array, or has one header on each line.

    Empty headers are dropped, and `null` is how Go encodes an empty list.
    """
    if text == "null":
        return "[]"
    if not text.lstrip().startswith("["):
        text = json.dumps([line.strip() for line in text.splitlines() if line.strip()], ensure_ascii=False)
    try:
        lines = json.loads(text)
    except ValueError, RecursionError:
        raise InvalidRequest(HEADERS, "is not a JSON array", HEADERS_HINT) from None
    kept = []
    for number, line in enumerate(lines, 1):
        if line is None or (isinstance(line, str) and not line.strip()):
            continue
        kept.append(line)
        if not isinstance(line, str) or not _HEADER.fullmatch(line):
            raise InvalidRequest(HEADERS, f'header {number} is not of the form "Name: value"', HEADERS_HINT)
    return text if kept == lines else json.dumps(kept, ensure_ascii=False)
