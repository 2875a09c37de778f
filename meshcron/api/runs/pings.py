"""Receives the pings of monitors, as the pinging API of Healthchecks does (healthchecks.io/docs/http_api).

The query parameters of Uptime Kuma and Cronitor count too, so that their clients never report a failure as a success.

The secret in the path is the only credential. A response therefore names no job and no machine, and a wrong secret gets
the same response as a path that does not exist.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable
from http import HTTPStatus
from typing import Annotated, Any, ClassVar

from msgspec.structs import replace
from tornado.web import HTTPError

from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import TEXT, Method, Section, operation
from meshcron.api.base.parameters import Parameter
from meshcron.domain.commands import Ping
from meshcron.domain.constants import OUTPUT_TAIL_BYTES
from meshcron.domain.excerpts import tail_text
from meshcron.errors import NoLeader, NotFound, OutcomeUnknown, TooManyPings
from meshcron.formats.api_constants import PING_PATH
from meshcron.service.actions.monitors import record_ping, secret_hash
from meshcron.service.forwarder import ForwardedResponse
from meshcron.service.schema.json_types import about

SUCCESS_WORDS = """up ok okay success successful succeeded complete completed done finish finished end ended pass passed
    good healthy alive true yes tick""".split()

SIGNALS = {
    **dict.fromkeys(SUCCESS_WORDS, Ping("end")),
    **dict.fromkeys(("start", "started", "starting", "run", "running"), Ping("start")),
    **dict.fromkeys(("fail", "down"), Ping("fail")),
    "log": Ping("log"),
}
"""The words with which the clients of Healthchecks, Uptime Kuma and Cronitor report a run, and their synonyms."""

SIGNAL_PARAMETERS = ("status", "state", "status_code")

BODY_LIMIT = "Ping-Body-Limit"
"""The response header that tells a client how much of a body is stored."""

UNAVAILABLE = "the ping may not have been stored; try again"

_SECRET = re.compile(r"[0-9a-fA-F-]{36}")
_EXIT_CODE = re.compile(r"-?[0-9]{1,20}")
_RID = re.compile(r"[0-9A-Za-z_-]{0,64}")

EXIT_CODES = range(-(2**31), 2**32)
"""The exit codes of Windows have 32 bits, and are printed with or without a sign."""

HTTP_SUCCESSES = range(200, 209)
"""The successes of HTTP that are in use. Higher numbers are exit codes: ssh and PHP fail with 255."""

QUERY = tuple(
    Parameter(name, Annotated[str, about(text)])
    for name, text in {
        "rid": "An id, such as a UUID, that the pings of one run share.",
        "series": "The same as rid.",
        "status": "A signal, such as up or down, or an exit code. 200 to 208 are successes. An unknown word fails.",
        "state": "The same as status.",
        "status_code": "The same as status.",
        "msg": "Text for the output of the run.",
        "message": "The same as msg.",
    }.items()
)


def _ping_operation(summary: str, *, body: object = None) -> Callable[[Callable[..., Any]], Method]:
    limit = Parameter(BODY_LIMIT, Annotated[int, about("How many bytes of a body are stored.")], "response")
    return operation(Section.RUNS, "open", summary, *QUERY, limit, optional_body=body, produces={TEXT: str})


class PingHandler(Handler):
    """`/ping/{secret}`."""

    LOCAL: ClassVar = True  # `_receive` forwards, because even a GET is a write
    TAKES_PINGS: ClassVar = True

    @_ping_operation("Report a successful run of a monitor")
    async def get(self, secret: str) -> None:
        await self._receive(secret, Ping("end"))

    @_ping_operation("Report a successful run of a monitor, with its output", body={TEXT: str})
    async def post(self, secret: str) -> None:
        await self._receive(secret, Ping("end"))

    put = patch = post

    async def _receive(self, secret: str, in_path: Ping) -> None:
        if not _SECRET.fullmatch(secret):
            raise HTTPError(HTTPStatus.NOT_FOUND)
        in_query = map(_in_query, self._values(*SIGNAL_PARAMETERS))
        rid = "".join(self._values("rid", "series")[:1])
        body = b"\n".join(filter(None, (self.request.body, *map(str.encode, self._values("msg", "message")))))
        body = body[-OUTPUT_TAIL_BYTES - 1 :]  # one more byte shows that it was cut
        ping = replace(
            max([in_path, *in_query], key=_precedence),
            rid=rid if _RID.fullmatch(rid) else hashlib.sha256(rid.encode()).hexdigest(),
            output=tail_text(body[-OUTPUT_TAIL_BYTES:], cut=len(body) > OUTPUT_TAIL_BYTES),
            output_bytes=len(body),
        )
        try:
            await self._store(secret_hash(secret), ping, _forwarded_uri(secret, ping), body)
        except NotFound:
            raise HTTPError(HTTPStatus.NOT_FOUND) from None
        except NoLeader:  # its text may name machines
            raise NoLeader(UNAVAILABLE) from None
        except OutcomeUnknown:
            raise OutcomeUnknown(UNAVAILABLE) from None

    def _values(self, *names: str) -> list[str]:
        """The values of these query parameters that are not empty. Unlike `query`, this rejects no encoding."""
        values = (value for name in names for value in self.request.query_arguments.get(name, ()))
        return [value.decode(errors="replace") for value in values if value.strip()]

    async def _store(self, sha256: str, ping: Ping, uri: str, body: bytes) -> None:
        """Commits the ping, or forwards it to the leader. Only the leader knows for certain that a secret is wrong."""
        context, forwarder = self.context, self.context.forwarder
        to = forwarder.where() if forwarder else ""
        if to and self.auth_result.via:
            raise NoLeader(UNAVAILABLE)
        if context.service.catalog.has_ping_url(sha256):
            context.ping_limits.remember(sha256)
        context.ping_limits.admit(sha256)
        response = await forwarder.ask(to, "POST", uri, {}, body) if forwarder and to else None
        if response is None:
            await record_ping(context.service, sha256, ping)
        elif response.status == HTTPStatus.OK:
            context.ping_limits.remember(sha256)
        else:
            self._fail_like(response)
            return
        self.set_header("Content-Type", "text/plain; charset=utf-8")
        self.set_header(BODY_LIMIT, OUTPUT_TAIL_BYTES)
        self.finish("OK")

    def _fail_like(self, response: ForwardedResponse) -> None:
        """Responds with the leader's error, but without its headers and without texts that name the leader."""
        match response.status:
            case HTTPStatus.NOT_FOUND:
                raise NotFound("monitor", "")
            case HTTPStatus.TOO_MANY_REQUESTS:
                raise TooManyPings(int(response.headers["Retry-After"]))
            case HTTPStatus.CONFLICT:
                self.set_status(response.status)
                self.finish(response.body)
            case _:
                raise OutcomeUnknown(UNAVAILABLE)


class SignalHandler(PingHandler):
    """`/ping/{secret}/{signal}`."""

    @_ping_operation("Report start, log, fail or an exit code for a monitor")
    async def get(self, secret: str, signal: str) -> None:
        await self._receive(secret, _in_path(signal))

    @_ping_operation("Report start, log, fail or an exit code for a monitor, with output", body={TEXT: str})
    async def post(self, secret: str, signal: str) -> None:
        await self._receive(secret, _in_path(signal))

    put = patch = post


def _ping_of(signal: str) -> Ping | None:
    """The meaning of a word or an exit code; None for an unknown word."""
    word = signal.strip().lower()
    if not _EXIT_CODE.fullmatch(word):
        return SIGNALS.get(word)
    return Ping("end", int(word)) if int(word) in EXIT_CODES else Ping("fail")


def _in_path(signal: str) -> Ping:
    if ping := _ping_of(signal):
        return ping
    raise HTTPError(HTTPStatus.NOT_FOUND)


def _in_query(signal: str) -> Ping:
    """An unknown word is a failure. One of HTTP_SUCCESSES is an HTTP status here, and no exit code."""
    ping = _ping_of(signal) or Ping("fail")
    return Ping("end") if ping.exit_code in HTTP_SUCCESSES else ping


def _precedence(ping: Ping) -> tuple[bool, ...]:
    """Ranks the signals of one request. A success counts only if nothing contradicts it."""
    return bool(ping.exit_code), ping.signal == "fail", ping.signal != "end", ping.exit_code is not None


def _forwarded_uri(secret: str, ping: Ping) -> str:
    """The URI of a ping for the leader."""
    signal = ping.signal if ping.exit_code is None else ping.exit_code
    return f"{PING_PATH}{secret}{'' if signal == 'end' else f'/{signal}'}?rid={ping.rid}"
