"""The base class of all handlers. It denies access by default, forwards requests, reads bodies and writes answers."""

from __future__ import annotations

import asyncio
import hashlib
import logging
import re
from collections.abc import Awaitable, Iterable, Mapping, Sequence
from http import HTTPStatus
from types import TracebackType
from typing import TYPE_CHECKING, Any, ClassVar, cast

from msgspec import Struct, to_builtins
from msgspec.structs import replace
from tornado.http1connection import HTTP1Connection
from tornado.iostream import StreamClosedError
from tornado.web import HTTPError, RequestHandler

from meshcron.api.access.auth import Need
from meshcron.api.base.local import LocalConnection
from meshcron.api.base.operation import Item, Listing, Operation
from meshcron.api.base.parameters import KEY_CHARS_MAX
from meshcron.api.schema.bodies import JsonObject, parse_object, printable
from meshcron.api.schema.query import Query
from meshcron.api.schema.views import encode
from meshcron.domain.audit import VIA
from meshcron.errors import Forbidden, InvalidRequest, MeshcronError, NoLeader, OutcomeUnknown
from meshcron.service.caller import Caller
from meshcron.service.forwarder import ADDRESS_HEADER, USER_HEADER

if TYPE_CHECKING:
    from meshcron.api.base.context import Context
    from meshcron.service.forwarder import ForwardedResponse, Forwarder

log = logging.getLogger("meshcron.api")

LIST_SLICE = 200
"""Items of a list made and sent in one turn of the loop, which also schedules: about 2 ms."""

PASSED_ON = (
    "Authorization",
    "Accept",
    "Cookie",
    "Idempotency-Key",
    "If-Match",
    "If-None-Match",
    "Last-Event-ID",
    "Prefer",
    "User-Agent",
)
"""The headers that are forwarded with a request."""

ADDRESS = re.compile(r"[\w.:%-]{1,64}")

JUDGED_BY = "/v1/leader"
"""The path that is used to check a token at the leader. Every role may read it, like the status of an agent."""

UNJUDGED = "this agent did not know the tokens when the request came; try again"

JSON_HEADER = "application/json; charset=UTF-8"


class AuthResult(Struct, frozen=True):
    """What `RequestGuard` learned from the headers of a request: who sent it, or why it is refused."""

    caller: Caller | None = None
    error: MeshcronError | None = None
    via: str = ""
    """The node id of the agent that forwarded the request; "" for a direct request."""
    judged: bool = True
    """False: this agent does not know the cluster's tokens, so another agent must check the token."""


class Handler(RequestHandler):
    """Handles one path. An API handler declares each HTTP method with `@operation`."""

    OPERATIONS: ClassVar[Mapping[str, Operation]] = {}
    """HTTP method -> its declaration."""
    NEEDS: ClassVar[Mapping[str, Need]] = {}
    """HTTP method -> the required role. Other methods get 405. Derived from `OPERATIONS`; only web pages set it."""
    LOCAL: ClassVar[bool] = False
    """True: the path is about this agent, so its requests are never forwarded."""
    TAKES_FORMS: ClassVar[bool] = False
    """True for a web page. It accepts HTML forms, and checks their hidden field itself."""

    context: Context
    clearance: AuthResult

    def __init_subclass__(cls) -> None:
        """Collects the operations. An undeclared method that overrides a declared one does not inherit its role."""
        super().__init_subclass__()
        methods = {name: getattr(cls, name.lower(), None) for name in cls.SUPPORTED_METHODS}
        declared = {name: found for name, method in methods.items() if (found := getattr(method, "operation", None))}
        if declared or cls.OPERATIONS:
            if "NEEDS" in vars(cls):
                raise TypeError(f"{cls.__name__} has operations, so it must not set NEEDS")
            cls.OPERATIONS = declared
            cls.NEEDS = {name: one.role for name, one in declared.items()}

    # Tornado's hooks

    def initialize(self, context: Context, clearance: AuthResult) -> None:
        """Stores the shared context and the result of `RequestGuard`."""
        self.context = context
        self.clearance = clearance
        self._gone: asyncio.Event | None = None

    def set_default_headers(self) -> None:
        """Sets the headers of every answer. Tornado calls this again for an error."""
        for name, value in self.application.settings["default_headers"]:
            self._headers[name] = value

    def prepare(self) -> Awaitable[None] | None:
        """Checks the caller's role before any method runs. Forwards the request if another agent must answer it."""
        need = self.need(self.request.method)
        if need is None:
            raise HTTPError(HTTPStatus.METHOD_NOT_ALLOWED)
        if self.clearance.error is not None:
            raise self.clearance.error
        judged = need == "open" or self.clearance.judged
        if judged:
            if need != "open" and not (self.clearance.caller and self.clearance.caller.may(need)):
                raise Forbidden(f"this needs a token with the role {need}")
            if self.request.method in {"GET", "HEAD"}:
                return None
        forwarder = self.context.forwarder
        if judged and (forwarder is None or self.LOCAL or self.clearance.via):
            return None
        if forwarder is None or self.clearance.via:
            raise NoLeader(UNJUDGED)
        if self.LOCAL:
            return self.judged_by(forwarder)
        to = forwarder.where()
        if not to and not judged:
            raise NoLeader(UNJUDGED)  # this agent became leader after the headers arrived
        return self.pass_on(forwarder, to, *self.asked_as()) if to else None

    def asked_as(self) -> tuple[str, str]:
        """The method and path to use when this request is forwarded."""
        return self.request.method or "", self.request.uri or "/"

    async def judged_by(self, forwarder: Forwarder) -> None:
        """Lets the leader check the token of a LOCAL request, because this agent does not know the tokens. If the
        leader refuses JUDGED_BY with this token, the caller gets that refusal."""
        to = forwarder.where()
        if not to:
            raise NoLeader(UNJUDGED)
        told = await forwarder.ask(to, "GET", JUDGED_BY, self._passed_on(), b"")
        if told is None:
            raise NoLeader(UNJUDGED)
        if told.status != HTTPStatus.OK:
            self._tell(told)

    async def pass_on(self, forwarder: Forwarder, to: str, method: str, uri: str) -> None:
        """Forwards the request to another agent, which checks the token again. If this agent has become leader in the
        meantime, nothing is answered here and the handler continues."""
        told = await forwarder.ask(to, method, uri, self._passed_on(), self.request.body)
        if told is not None:
            self._tell(told)
        elif not self.clearance.judged:
            raise NoLeader(UNJUDGED) if method in {"GET", "HEAD"} else OutcomeUnknown(UNJUDGED)

    def _passed_on(self) -> dict[str, str]:
        given, caller = self.request.headers, self.clearance.caller
        passed = {name: given[name] for name in PASSED_ON if name in given}
        passed[ADDRESS_HEADER] = self.request.remote_ip or ""
        return passed | ({USER_HEADER: f"{caller.role} {caller.user}"} if caller and caller.user else {})

    def _tell(self, told: ForwardedResponse) -> None:
        self.set_status(told.status)
        for name, value in told.headers.items():
            self.set_header(name, value)
        self.finish(told.body)

    def head(self, *args: str) -> Awaitable[None] | None:
        """Answers HEAD like GET; Tornado leaves the body out."""
        return self.get(*args)

    def compute_etag(self) -> None:
        """Turns off Tornado's hash of each answer. Our ETag is a job's revision, and is set when a job is shown."""

    def on_connection_close(self) -> None:
        """Notes that the caller is gone, so that any current or later `pause` returns at once."""
        self._gone = self._gone or asyncio.Event()
        self._gone.set()

    def log_exception(
        self, _typ: type[BaseException] | None, value: BaseException | None, _tb: TracebackType | None
    ) -> None:
        """Logs a traceback only for unexpected errors."""
        if not isinstance(value, MeshcronError | HTTPError | StreamClosedError):
            log.error("unexpected error at %s %s", self.request.method, printable(self.request.path), exc_info=value)

    def send_error(self, status_code: int = 500, **kwargs: object) -> None:
        """Sends an error, or closes the connection if the answer has already begun. Tornado would end that answer
        normally, and half an output or list would look complete."""
        if not self._headers_written:
            super().send_error(status_code, **kwargs)
            return
        self._finished = True
        connection = self.request.connection
        assert isinstance(connection, HTTP1Connection | LocalConnection)  # ours: as in routes.py
        connection.close()
        self._log()

    def write_error(self, status_code: int, **kwargs: object) -> None:
        """Writes an error in the common JSON format."""
        info = kwargs.get("exc_info")
        error = info[1] if isinstance(info, tuple) else HTTPError(status_code)
        refusal = self.context.refusal(error, self.request.headers)
        self.set_status(refusal.status)
        for name, value in refusal.headers.items():
            self.set_header(name, value)
        if refusal.status == HTTPStatus.METHOD_NOT_ALLOWED:
            self.set_header("Allow", ", ".join(self.methods()))
        self.finish(encode(refusal.body, self.pretty))

    # For the handlers

    @classmethod
    def methods(cls) -> list[str]:
        """The methods of this path."""
        return sorted(cls.NEEDS.keys() | ({"HEAD"} if "GET" in cls.NEEDS else set()))

    @classmethod
    def need(cls, method: str | None) -> Need | None:
        """The role that a method requires; None if this path does not have the method."""
        return cls.NEEDS.get("GET" if method == "HEAD" else method or "")

    @property
    def query(self) -> Query:
        """The query parameters."""
        return Query(self.request.query_arguments)

    @property
    def pretty(self) -> bool:
        """Whether to indent the answer: `?pretty`, with any value."""
        return "pretty" in self.request.query_arguments

    @property
    def actor(self) -> str:
        """The caller's name and address for the audit log. For a forwarded request, a header gives the address."""
        caller, via = self.clearance.caller, self.clearance.via
        if caller is None or not via:
            return caller.actor if caller else ""
        agent = next((one.name for one in self.context.service.members() if one.node_id == via), via)
        address = self.request.headers.get(ADDRESS_HEADER, "")
        return f"{caller.actor.rpartition('@')[0]}@{address if ADDRESS.fullmatch(address) else 'unknown'}{VIA}{agent}"

    @property
    def caller(self) -> Caller:
        """The caller to pass to an action (service/actions). Not available on a route that needs no token."""
        caller = self.clearance.caller
        assert caller is not None
        return replace(caller, actor=self.actor) if self.clearance.via else caller

    @property
    def key(self) -> str:
        """The key that identifies a repeated write; "" without `Idempotency-Key`.

        It is a digest of caller, method, path and header. So another caller or path with the same header never gets
        this request's answer.
        """
        given = self.request.headers.get("Idempotency-Key")
        if not given:
            return ""
        if len(given) > KEY_CHARS_MAX:
            raise InvalidRequest("Idempotency-Key", f"is longer than {KEY_CHARS_MAX} characters", "a UUID will do")
        # With authentication off, all callers count as one. A token then only identifies the forwarding agent.
        asks = self.clearance.caller if self.context.settings.auth_on else None
        caller = asks.token_id if asks else ""
        parts = "\n".join((caller, self.request.method or "", self.request.path.rstrip("/"), given))
        return hashlib.sha256(parts.encode("utf-8", "replace")).hexdigest()[:32]

    def body(self) -> JsonObject:
        """The request's JSON object. Raises InvalidRequest; 411 where there is no body at all."""
        headers = self.request.headers
        if not self.request.body and "Content-Length" not in headers and "Transfer-Encoding" not in headers:
            raise HTTPError(HTTPStatus.LENGTH_REQUIRED)
        return parse_object(self.request.body)

    def optional_body(self) -> JsonObject:
        """The JSON object of the body; empty where there is no body."""
        return parse_object(self.request.body) if self.request.body.strip() else {}

    def respond(self, value: object) -> Awaitable[None] | None:
        """Sends the return value of an operation. None means that the method has written its own response."""
        if isinstance(value, Listing):
            return self._send_list(value.slices, value.total)
        if value is not None:
            self.finish(encode(to_builtins(value) if isinstance(value, Struct) else value, self.pretty))
        return None

    def table(self, rows: Sequence[Item]) -> Listing[Item]:
        """The requested page of a short list of objects, sorted by any column (react-admin sorts by `id`)."""
        chosen: Sequence[Any] = self.query.page().of_rows(cast("Sequence[JsonObject]", rows))
        return Listing((chosen[at : at + LIST_SLICE] for at in range(0, len(chosen), LIST_SLICE)), len(rows))

    async def _send_list(self, slices: Iterable[Sequence[object]], total: int | None = None) -> None:
        """Answers with an array, slice by slice, so that a long list neither blocks the loop nor fills the memory."""
        if total is not None:
            self.set_header("X-Total-Count", str(total))
        opening, joint, closing = (b"[\n", b",\n", b"\n]") if self.pretty else (b"[", b",", b"]")
        begun = False
        for each in slices:
            if begun and not await self.sent():
                return
            if each:
                rows = to_builtins(each) if isinstance(each[0], Struct) else each
                self.write((joint if begun else opening) + encode(rows, self.pretty)[1:-1].strip(b"\n"))
                begun = True
        self.finish(closing if begun else b"[]")

    def stream_as(self, media_type: str) -> None:
        """Sets the headers of a response that is sent as it is produced. By default nginx waits for a full buffer."""
        self.set_header("Content-Type", media_type)
        self.set_header("X-Accel-Buffering", "no")

    async def sent(self) -> bool:
        """Flushes the output, as fast as the client reads. Returns False if the client is gone."""
        try:
            await self.flush()
            await asyncio.sleep(0)
        except StreamClosedError:
            return False
        return True

    async def pause(self, seconds: float) -> bool:
        """Waits for `seconds`. Returns True at once if the caller disconnects."""
        self._gone = self._gone or asyncio.Event()
        try:
            await asyncio.wait_for(self._gone.wait(), seconds)
        except TimeoutError:
            return False
        return True


class NoSuchPathHandler(Handler):
    """Answers for every path that has no handler."""

    def prepare(self) -> None:  # nothing here is ever passed on
        """Answers 404 for every method. A refusal by `RequestGuard` comes first."""
        if self.clearance.error is not None:
            raise self.clearance.error
        raise HTTPError(HTTPStatus.NOT_FOUND)

    def write_error(self, status_code: int, **_: object) -> None:  # noqa: ARG002 - Tornado's signature
        """Gives the same answer when Tornado refuses an unknown method before it calls `prepare`."""
        error = self.clearance.error or HTTPError(HTTPStatus.NOT_FOUND)
        super().write_error(HTTPStatus.NOT_FOUND, exc_info=(type(error), error, None))
