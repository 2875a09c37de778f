"""Signing in and out: with a token, or with the one-time link of `meshcron ui`."""

from __future__ import annotations

from collections.abc import Awaitable
from http import HTTPStatus
from typing import Annotated, ClassVar, TypedDict

from msgspec.structs import replace

from meshcron.api.access.auth import secret_of
from meshcron.api.access.proxy import scheme
from meshcron.api.access.session import LINK_US, SESSION_US
from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import Section, operation
from meshcron.domain.constants import SECOND_US
from meshcron.errors import Forbidden, Unauthenticated
from meshcron.service.admin.credentials import new_id, token_hash
from meshcron.service.forwarder import ForwardedResponse
from meshcron.service.schema.json_types import about
from meshcron.web.page import Page
from meshcron.web.widgets import links

NOT_VALID = "This token is not valid."
ONLY_FOR_JOBS = "This token is limited to certain jobs, and works only with the API and the command line."
OLD_LINK = (
    "This link has been used, has expired, or is for another machine. "
    "Run meshcron ui on the machine that serves this page."
)


def _cookie_path(handler: Handler) -> str:
    """The prefix, so that other services on the host do not get the session. A forwarding agent puts in its own."""
    return "/" if handler.auth_result.via else handler.context.settings.prefix or "/"


class TokenKeeper(Handler):
    """A handler that needs the tokens. This agent responds, even without a leader. A worker has no
    tokens, so it forwards the request to the leader."""

    LOCAL = True

    def prepare(self) -> Awaitable[None] | None:
        """Forwards the request if this agent knows no tokens. Otherwise runs the usual checks."""
        forwarder = self.context.forwarder
        if forwarder is None or self.auth_result.via or forwarder.can_authenticate():
            return super().prepare()
        if self.auth_result.error is not None:
            raise self.auth_result.error
        return self.forward_to(forwarder, forwarder.where(), *self.forwarded_request())


class Login(TokenKeeper, Page):
    """`/ui/login`: the login form, and the target of one-time links."""

    NEEDS: ClassVar = {"GET": "open", "POST": "open"}

    def get(self) -> None:
        """Shows the form, or signs in directly with `?link=`."""
        link = self.query.text("link")
        if not link:
            self.show_page("login.html", "Sign in", wrong="")
            return
        settings, tickets = self.context.settings, self.context.authenticator.tickets
        ticket = tickets.use_link(link, settings.node_id, self.context.wall_clock_us())
        if ticket is None:
            self._refuse(OLD_LINK)
        else:
            self._sign_in(ticket.token_sha256)

    def post(self) -> None:
        """Signs in with a token."""
        token = self.form().get("token", "").strip()
        if not self.context.settings.auth_on:
            self.go(links.HOME)
            return
        try:
            caller = self.context.authenticator.admit(
                f"Bearer {token}", self.request.remote_ip or "", self.auth_result.via
            )
        except Unauthenticated:
            self._refuse(NOT_VALID)
            return
        if caller.jobs is None:
            self._sign_in(token_hash(token))
        else:
            self._refuse(ONLY_FOR_JOBS, HTTPStatus.FORBIDDEN)

    def _refuse(self, message: str, status: HTTPStatus = HTTPStatus.UNAUTHORIZED) -> None:
        self.set_status(status)
        self.show_page("login.html", "Sign in", wrong=message)

    def _uses_tls(self) -> bool:
        """Whether the browser uses https, to this agent or to a proxy. A forged header only restricts the cookie."""
        headers = self.request.headers
        return "https" in {self.request.protocol, scheme(headers), headers.get("Origin", "").partition(":")[0]}

    def _relay(self, response: ForwardedResponse) -> None:
        """Marks a forwarded cookie as Secure. The agent that set it cannot see how the browser connects."""
        headers = {
            name: f"{value}; Secure" if name.lower() == "set-cookie" and self._uses_tls() else value
            for name, value in response.headers.items()
        }
        super()._relay(replace(response, headers=headers))

    def _sign_in(self, token_sha256: str) -> None:
        tickets, now_us = self.context.authenticator.tickets, self.context.wall_clock_us()
        self.set_cookie(
            tickets.cookie,
            tickets.session(token_sha256, now_us),
            max_age=SESSION_US // SECOND_US,
            path=_cookie_path(self),
            httponly=True,
            samesite="Lax",
            secure=self._uses_tls(),
        )
        wanted = self.query.text("next") or ""
        self.go(wanted if wanted.startswith((links.HOME, "/docs")) else links.HOME)


class LogoutPage(Page):
    """`POST /ui/logout`."""

    NEEDS: ClassVar = {"POST": "open"}
    LOCAL = True

    def post(self) -> None:
        """Deletes the session cookie."""
        self.form()
        self.clear_cookie(self.context.authenticator.tickets.cookie, path=_cookie_path(self))
        self.go(links.page_url("login"))


class LoginLink(TypedDict):
    path: str
    valid_seconds: int
    page_url: Annotated[str, about("The URL of the web UI for other machines. Empty if they cannot reach it.")]


class LoginLinks(TokenKeeper):
    """`POST /v1/login-links`: creates the one-time link for `meshcron ui`."""

    @operation(Section.SECRETS, "viewer", "Create a one-time sign-in link", statuses=(201,))
    def post(self) -> LoginLink:
        """Answers with a path that signs in its first visitor with the token of this request."""
        now_us, authorization = self.context.wall_clock_us(), self.request.headers.get("Authorization", "")
        if not self.context.settings.auth_on:
            return self._link(links.HOME, 0)
        secret = secret_of(authorization)
        if not secret:
            raise Forbidden("a sign-in link requires a token, not a session cookie")
        node_id, nonce = self.context.settings.node_id, bytes.fromhex(new_id())
        ticket = self.context.authenticator.tickets.link(token_hash(secret), node_id, nonce, now_us)
        return self._link(links.page_url("login", link=ticket), LINK_US // SECOND_US)

    def _link(self, path: str, valid_seconds: int) -> LoginLink:
        settings, members = self.context.settings, self.context.service.cluster.member_views()
        page_url = settings.public_url or next((one.url for one in members if one.node_id == settings.node_id), "")
        return {"path": path, "valid_seconds": valid_seconds, "page_url": page_url}
