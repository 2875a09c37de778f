"""Signing in and out: with a token, or with the one-time link of `meshcron ui`."""

from __future__ import annotations

from collections.abc import Awaitable, Mapping
from contextlib import suppress
from http import HTTPStatus
from types import MappingProxyType
from typing import Annotated, Any, ClassVar, NotRequired, TypedDict

from msgspec.structs import replace

from meshcron.api.access.auth import secret_of
from meshcron.api.access.proxy import scheme
from meshcron.api.access.session import LINK_US, ROLE_LINK_US, SESSION_US
from meshcron.api.base.handler import Handler
from meshcron.api.base.operation import Section, operation
from meshcron.domain.constants import ROLES, SECOND_US
from meshcron.domain.model import Token
from meshcron.errors import Forbidden, InvalidRequest, MeshcronError, Unauthenticated
from meshcron.formats.protocol import Change
from meshcron.service.admin.credentials import new_id, token_hash
from meshcron.service.caller import Caller
from meshcron.service.forwarder import ForwardedResponse
from meshcron.service.schema import fields
from meshcron.service.schema.json_types import about, one_of
from meshcron.web.page import Page
from meshcron.web.widgets import links
from meshcron.web.widgets.form_fields import FormFields

NOT_VALID = "This token is not valid."
ONLY_FOR_JOBS = "This token is limited to certain jobs, and works only with the API and the command line."
OLD_LINK = (
    "This link has been used, has expired, or is for another machine. "
    "Get a new one on the machine that serves this page."
)
CANNOT_REMEMBER = "A device can be remembered only while the cluster has a leader and all its machines are upgraded."

OFFER_US = 600 * SECOND_US
"""How long after a sign-in the device can be remembered. Later, a copied cookie cannot be made to last 30 days."""

DEVICE_NAME_CHARS_MAX = 40

SYSTEMS = MappingProxyType(
    {"iPhone": "iPhone", "iPad": "iPad", "Android": "Android", "Windows": "Windows", "Mac OS": "Mac", "Linux": "Linux"}
)
"""A word in `User-Agent` -> the default name of the device. The first match counts."""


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


class SessionPage(Page):
    """A page that reads or sets the session cookie."""

    def _cookie(self) -> str:
        return self.get_cookie(self.context.authenticator.tickets.cookie) or ""

    def _session_token(self) -> Token | None:
        return self.context.authenticator.session_token(self._cookie())

    def _can_remember(self) -> bool:
        """Whether the cluster can store a device now. The first device may raise the cluster's protocol."""
        cluster = self.context.service.cluster
        agent, oldest = cluster.agent_view(), min((one.protocol for one in cluster.member_views()), default=0)
        return self.context.settings.auth_on and bool(agent.leader) and max(agent.protocol, oldest) >= Change.DEVICES

    def _browser_name(self) -> str:
        user_agent = self.request.headers.get("User-Agent", "")
        return next((name for word, name in SYSTEMS.items() if word in user_agent), "Browser")

    async def _remember(self, caller: Caller, parent: Token, name: str) -> None:
        name = fields.line(DEVICE_NAME_CHARS_MAX)(name, "name").strip() or self._browser_name()
        device = await self.context.tokens.remember(caller, parent, name)
        self._enter(self.context.authenticator.tickets.device(device), device.expires_wall_us - device.created_wall_us)

    async def _ask_leader(self) -> None:
        """Forwards the request, unless this agent is the leader. Raises NoLeader."""
        forwarder = self.context.forwarder
        if forwarder and not self.auth_result.via and (to := forwarder.where()):
            await self.forward_to(forwarder, to, *self.forwarded_request())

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

    def _enter(self, session: str, valid_us: int, url: str = links.HOME) -> None:
        """Sets the cookie, and continues to the page that the user asked for, or else to `url`."""
        self.set_cookie(
            self.context.authenticator.tickets.cookie,
            session,
            max_age=valid_us // SECOND_US,
            path=_cookie_path(self),
            httponly=True,
            samesite="Lax",
            secure=self._uses_tls(),
        )
        wanted = self.query.text("next") or ""
        self.go(wanted if wanted.startswith((links.HOME, "/docs")) else url)


class Login(TokenKeeper, SessionPage):
    """`/ui/login`: the login form, and the target of one-time links."""

    NEEDS: ClassVar = {"GET": "open", "POST": "open"}

    def get(self) -> None:
        """Shows the form, or signs in directly with `?link=`."""
        link = self.query.text("link")
        if not link:
            self._show()
            return
        tickets, now_us = self.context.authenticator.tickets, self.context.wall_clock_us()
        ticket = tickets.use_link(link, self.context.settings.node_id, now_us)
        if ticket is None:
            self._refuse(OLD_LINK)
            return
        session = tickets.session(ticket.token_sha256, now_us, ticket.role)
        old, new = self._session_token(), self.context.authenticator.session_token(session)
        if old and new and (old.parent, old.role) == (new.sha256, new.role):
            self.go(links.HOME)  # already remembered
        else:
            self._enter(session, SESSION_US, links.page_url("remember") if self._can_remember() else links.HOME)

    async def post(self) -> None:
        """Signs in with a token. Only the leader can store a device."""
        form, authenticator = self.form(), self.context.authenticator
        secret, is_remembered = form.get("token", "").strip(), "remember" in form
        if not self.context.settings.auth_on:
            self.go(links.HOME)
            return
        try:
            caller = authenticator.admit(f"Bearer {secret}", self.request.remote_ip or "", self.auth_result.via)
        except Unauthenticated:
            self._refuse(NOT_VALID, is_remembered=is_remembered)
            return
        token = self.context.service.catalog.token_by_hash(token_hash(secret))
        if token is None or caller.jobs is not None:
            self._refuse(ONLY_FOR_JOBS, HTTPStatus.FORBIDDEN)
        elif not is_remembered:
            self._enter(authenticator.tickets.session(token.sha256, self.context.wall_clock_us()), SESSION_US)
        elif not self._can_remember():
            self._refuse(CANNOT_REMEMBER, HTTPStatus.CONFLICT)
        else:
            await self._ask_leader()
            if not self._finished:
                self.auth_result = replace(self.auth_result, caller=caller)
                await self._remember(self.caller, token, "")

    def _refuse(self, why: str, status: HTTPStatus = HTTPStatus.UNAUTHORIZED, *, is_remembered: bool = False) -> None:
        self.set_status(status)
        self._show(why, is_remembered=is_remembered)

    def _show(self, wrong: str = "", *, is_remembered: bool = False) -> None:
        offered = self._can_remember()
        self.show_page("login.html", "Sign in", wrong=wrong, can_remember=offered, is_remembered=is_remembered)


class RememberPage(SessionPage):
    """`/ui/remember`: offers to remember the device after a one-time link."""

    NEEDS: ClassVar = {"GET": "viewer", "POST": "viewer"}

    def get(self) -> None:
        """Asks, or continues to the Overview if this session cannot be remembered."""
        if self._new_session_token() and self._can_remember():
            self._show(self._browser_name(), {})
        else:
            self.go(links.HOME)

    async def post(self) -> None:
        """Replaces the session with a device."""
        name, token = self.form().get("name", ""), self._new_session_token()
        if token is None:
            raise Forbidden("only a new sign-in with a token or a link can be remembered. Try: sign in again")
        try:
            await self._remember(self.caller, token, name)
        except InvalidRequest as error:
            self.set_status(HTTPStatus.BAD_REQUEST)
            self._show(name, {"name": error})

    def _new_session_token(self) -> Token | None:
        """The token behind the caller's recent sign-in. None for a device, so that it cannot renew itself."""
        now_us, token = self.context.wall_clock_us(), self._session_token()
        ticket = self.context.authenticator.tickets.read_session(self._cookie(), now_us)
        if ticket is None or token is None or token.parent or token.id != self.caller.token_id:
            return None
        return token if ticket.expires_wall_us - SESSION_US + OFFER_US > now_us else None

    def _show(self, name: str, wrong: Mapping[str, object]) -> None:
        form = FormFields({"name": name}, wrong)
        self.show_page("remember.html", "Signed in", form=form, role=self.caller.role, most=DEVICE_NAME_CHARS_MAX)


class LogoutPage(SessionPage):
    """`POST /ui/logout`."""

    NEEDS: ClassVar = {"POST": "open"}
    LOCAL = True

    async def post(self) -> None:
        """Deletes the session cookie, and revokes its device. Without a leader, the device stays in the list."""
        self.form()
        authenticator = self.context.authenticator
        ticket = authenticator.tickets.read_session(self._cookie(), self.context.wall_clock_us())
        if ticket and ticket.is_device:
            with suppress(MeshcronError):
                await self._ask_leader()
                if self._finished:
                    return
                if device := self._session_token():
                    caller = authenticator.admit(
                        None, self.request.remote_ip or "", self.auth_result.via, self._cookie()
                    )
                    self.auth_result = replace(self.auth_result, caller=caller)
                    await self.context.tokens.revoke(self.caller, device.id)
        self.clear_cookie(authenticator.tickets.cookie, path=_cookie_path(self))
        self.go(links.page_url("login"))


class LoginLinkInput(TypedDict, total=False):
    role: Annotated[
        str, one_of(*ROLES), about("Limits the session to this role. The link is then valid for 10 minutes.")
    ]


class LoginLink(TypedDict):
    path: str
    valid_seconds: int
    page_url: Annotated[str, about("The URL of the web UI for other machines. Empty if they cannot reach it.")]
    role: NotRequired[Annotated[str, about("The requested role. An older agent ignores it, and omits this field.")]]


class LoginLinks(TokenKeeper):
    """`POST /v1/login-links`: creates the one-time link for `meshcron ui`."""

    @operation(
        Section.SECRETS, "viewer", "Create a one-time sign-in link", optional_body=LoginLinkInput, statuses=(201,)
    )
    def post(self) -> LoginLink:
        """Answers with a path that signs in its first visitor with the token of this request."""
        now_us, authorization = self.context.wall_clock_us(), self.request.headers.get("Authorization", "")
        if not self.context.settings.auth_on:
            return self._link(links.HOME, 0)
        secret = secret_of(authorization)
        if not secret:
            raise Forbidden("a sign-in link requires a token, not a session cookie")
        wanted = self.optional_body().get("role")
        role: Any = None if wanted is None else fields.choice(*ROLES)(wanted, "role")
        if role and not self.caller.may(role):
            raise Forbidden(f"a link with the role {role} needs a token with at least that role")
        node_id, nonce = self.context.settings.node_id, bytes.fromhex(new_id())
        ticket = self.context.authenticator.tickets.link(token_hash(secret), node_id, nonce, now_us, role)
        link = self._link(links.page_url("login", link=ticket), (ROLE_LINK_US if role else LINK_US) // SECOND_US)
        if role:
            link["role"] = role
        return link

    def _link(self, path: str, valid_seconds: int) -> LoginLink:
        settings, members = self.context.settings, self.context.service.cluster.member_views()
        page_url = settings.public_url or next((one.url for one in members if one.node_id == settings.node_id), "")
        return {"path": path, "valid_seconds": valid_seconds, "page_url": page_url}
