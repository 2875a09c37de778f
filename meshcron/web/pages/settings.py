"""The Settings page: receivers, tokens, retention limits, and the version of each agent."""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from types import MappingProxyType
from typing import Any, ClassVar

from meshcron.api.cluster.receiver_form import receiver_variants
from meshcron.api.schema.forms import token_form
from meshcron.domain.model import History, Token
from meshcron.errors import Conflict, InvalidRequest, NotFound
from meshcron.web.page import Form, Page
from meshcron.web.pages import notify
from meshcron.web.widgets import links
from meshcron.web.widgets.form_fields import FormFields

MAY = MappingProxyType(
    {
        "viewer": "look",
        "operator": "run, stop and switch off jobs",
        "editor": "change jobs",
        "admin": "do everything",
    }
)
"""Role -> what somebody with it may do."""

ENDS = MappingProxyType({"": "never", "1d": "tomorrow", "7d": "in a week", "90d": "in 90 days", "365d": "in a year"})
"""Lifetime of a new token -> its label."""

BLANK = MappingProxyType({"name": "", "role": "viewer", "expires_in": ""})


class SettingsPage(Page):
    """`/ui/settings`."""

    NEEDS: ClassVar = {"GET": "admin", "POST": "admin"}
    HERE = "Settings"

    def get(self) -> None:
        """All settings."""
        self._show(BLANK)

    async def post(self) -> None:
        """Creates a token and shows it once, or adds a receiver. Removes a token or a receiver after confirmation."""
        form = self.form()
        match form.get("do"):
            case "make":
                texts = {key: form.get(key, "") for key in BLANK}
                try:
                    made, secret = await self.context.tokens.create(
                        self.caller, token_form({key: text for key, text in texts.items() if text})
                    )
                except (InvalidRequest, Conflict) as error:
                    self.set_status(HTTPStatus.BAD_REQUEST)
                    self._show(texts, {error.field: error})
                else:
                    self._show(BLANK, made=made, secret=secret)
            case "ask":
                caller, token = self.clearance.caller, self._token(form.get("id", ""))
                is_own = caller is not None and caller.token_id == token.id
                self.show_page("revoke.html", "Revoke", token=token, is_own=is_own)
            case "revoke":
                await self.context.tokens.revoke(self.caller, form.get("id", ""))
                self.go(links.page_url("settings"))
            case "tell":
                await self._add_receiver(form)
            case "ask-forget":
                self.show_page("forget.html", "Remove", name=form.get("receiver", ""))
            case "forget":
                await self.context.receivers.delete(self.caller, form.get("receiver", ""))
                self.go(links.page_url("settings"))
            case _:
                raise InvalidRequest("do", "is not a button of this page")

    async def _add_receiver(self, form: Form) -> None:
        """Add a receiver."""
        texts = {key: form.get(key, "") for key in notify.BLANK}
        try:
            body = notify.body_of(texts)
            name = self.context.receivers.valid_name(body["name"])
            added = await self.context.receivers.add(self.caller, name, receiver_variants(body))
        except (InvalidRequest, Conflict) as error:
            self.set_status(HTTPStatus.BAD_REQUEST)
            self._show(BLANK, receiver_form=notify.form_values(texts, error))
        else:
            is_complete = added.kind == "ping" or "machine_down" in added.on
            self.go(links.page_url("settings") if is_complete else links.page_url("settings", added=name))

    def _token(self, token_id: str) -> Token:
        found = next((token for token in self.context.service.tokens() if token.id == token_id), None)
        if found is None:
            raise NotFound("token", token_id)
        return found

    def _show(
        self,
        texts: Mapping[str, str],
        wrong: Mapping[str, object] = MappingProxyType({}),
        made: Token | None = None,
        secret: str = "",
        receiver_form: Mapping[str, Any] | None = None,
    ) -> None:
        service = self.context.service
        known, members = service.tokens(), service.members()
        names = {member.node_id: member.name for member in members}
        self.show_page(
            "settings.html",
            "Settings",
            told=notify.listed(self.context, self.query.text("added") or ""),
            tokens=[token for token in known if not token.node_id],
            locals=[names[token.node_id] for token in known if token.node_id in names],
            form=FormFields(texts, wrong),
            roles={role: f"{role}: {said}" for role, said in MAY.items()},
            ends=ENDS,
            made=made,
            secret=secret,
            kept=History(),
            settings=self.context.settings,
            members=members,
            versions={member.version for member in members if member.version},
            **(receiver_form or notify.form_values()),
        )
