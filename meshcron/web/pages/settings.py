"""The Settings page: receivers, secrets, tokens, devices, the last backup, retention limits and versions."""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from types import MappingProxyType
from typing import ClassVar

from meshcron.domain.backups import BACKUP_AGE_US_MAX
from meshcron.domain.constants import JOB_ROLE
from meshcron.domain.model import FAILURES_KEPT, History
from meshcron.errors import Conflict, InvalidRequest, NotFound
from meshcron.service.admin.receivers import receiver_of
from meshcron.service.admin.secrets import secret_of
from meshcron.service.schema.fields import NOT_A_VARIABLE
from meshcron.service.schema.forms import token_form
from meshcron.service.schema.receiver_form import receiver_of_body
from meshcron.text import invisible
from meshcron.text.receivers import redacted_address
from meshcron.web.page import Form, Page, unknown_action
from meshcron.web.pages import notify
from meshcron.web.widgets import links
from meshcron.web.widgets.form_fields import FormFields, message
from meshcron.web.widgets.markup import join

ROLES = MappingProxyType(
    {
        "viewer": "viewer: read only",
        "operator": "operator: run, kill, pause",
        "editor": "editor: change jobs",
        "admin": "admin: full access",
        JOB_ROLE: "job: run and read some jobs",
    }
)

LIFETIMES = MappingProxyType(
    {"": "never", "1d": "in 1 day", "7d": "in 7 days", "90d": "in 90 days", "365d": "in 1 year"},
)

NEW_TOKEN = MappingProxyType({"name": "", "role": "viewer", "jobs": "", "expires_in": ""})
"""The fields of the form for a token, with their defaults."""

URL = links.page_url("settings")

VARIABLE_RULE = "Use only letters, digits and _, and no digit first: a job gets the secret as a variable."


class SettingsPage(Page):
    """`/ui/settings`."""

    NEEDS: ClassVar = {"GET": "admin", "POST": "admin"}
    HERE = "Settings"

    async def get(self) -> None:
        """Shows the settings, or with `?edit=` the form of a receiver."""
        if name := self.query.text("edit"):
            self._show_receiver(name, {})
        else:
            await self._show()

    async def post(self) -> None:
        """Adds a token, a receiver or a secret, changes a receiver, or removes one after confirmation."""
        form = self.form()
        match form.get("do"):
            case "make":
                await self._create_token(form)
            case "ask":
                self._confirm_revoke(form.get("id", ""))
            case "revoke":
                await self.context.tokens.revoke(self.caller, form.get("id", ""))
                self.go(URL)
            case "tell":
                await self._add_receiver(form)
            case "change":
                await self._change_receiver(form)
            case "ask-forget":
                name = form.get("receiver", "")
                effect = "It gets no more notifications, and its pending notifications are dropped."
                self.confirm(f"Remove the receiver {name}?", effect, "Remove", URL, {"do": "forget", "receiver": name})
            case "forget":
                await self.context.receivers.delete(self.caller, form.get("receiver", ""))
                self.go(URL)
            case "set-secret":
                await self._set_secret(form)
            case "ask-delete-secret":
                name, effect = form.get("secret", ""), "Its value cannot be recovered."
                self.confirm(
                    f"Delete the secret {name}?", effect, "Delete", URL, {"do": "delete-secret", "secret": name}
                )
            case "delete-secret":
                await self.context.secrets.delete(self.caller, form.get("secret", ""))
                self.go(f"{URL}#secrets")
            case _:
                raise unknown_action()

    async def _create_token(self, form: Form) -> None:
        texts = {key: form.get(key, "") for key in NEW_TOKEN}
        try:
            given = texts | {"jobs": texts["jobs"].replace(",", " ").split()}
            requested = token_form({key: value for key, value in given.items() if value})
            created, secret = await self.context.tokens.create(self.caller, requested)
        except (InvalidRequest, Conflict) as error:
            await self._reject(token_form=FormFields(texts, {error.field.partition(".")[0]: error}))
        else:
            await self._show(created=created, token_secret=secret)

    def _confirm_revoke(self, token_id: str) -> None:
        token = next((token for token in self.context.service.catalog.tokens() if token.id == token_id), None)
        if token is None:
            raise NotFound("token", token_id)
        devices = [child.id for child in self.context.service.catalog.tokens() if child.parent == token.sha256]
        if token.parent:
            kind, effect, warning = "device", "It is signed out immediately.", "You are using this device."
        else:
            kind, effect = "token", "Requests with this token are rejected immediately."
            effect += " Its remembered devices are signed out." if devices else ""
            warning = "You signed in with this token, and will need another one."
        warning = warning if self.caller.token_id in {token.id, *devices} else ""
        if unreached := self.context.tokens.revocation_warning(token):
            warning = f"{warning} The cluster {unreached}.".lstrip()
        self.confirm(
            f"Revoke the {kind} {token.name}?", effect, "Revoke", URL, {"do": "revoke", "id": token.id}, warning
        )

    async def _add_receiver(self, form: Form) -> None:
        texts = {key: form.get(key, "") for key in notify.BLANK}
        try:
            body = notify.body_of(texts)
            name = self.context.receivers.valid_name(body["name"])
            await self.context.receivers.add(self.caller, name, receiver_of_body(body))
        except (InvalidRequest, Conflict) as error:
            await self._reject(**notify.form_values(texts, error))
        else:
            self.go(URL)

    async def _change_receiver(self, form: Form) -> None:
        name, receivers = form.get("receiver", ""), self.context.receivers
        try:
            await receivers.put(self.caller, name, notify.edited(form, receivers.decrypted(name)))
        except (InvalidRequest, Conflict) as error:
            self.set_status(HTTPStatus.BAD_REQUEST)
            self._show_receiver(name, form, error)
        else:
            self.go(URL)

    def _show_receiver(
        self, name: str, form: Mapping[str, str], error: InvalidRequest | Conflict | None = None
    ) -> None:
        stored = receiver_of(self.context.receivers.get(name))
        texts = notify.retyped(form, stored)
        wrong = {error.field.partition(".")[0]: error} if error else {}
        problem = [message(error)] if error and not wrong.keys() <= texts.keys() else []
        if any(form.get(key) and not text for key, text in texts.items()):
            problem.append(join(" Nothing was saved. Enter the new URL, password, headers or template again."))
        self.show_page(
            "receiver_edit.html",
            f"Edit {name}",
            name=name,
            stored=stored,
            address=redacted_address(stored),
            form=FormFields(texts, wrong),
            problem=join(*problem),
            events=notify.EVENTS,
            formats=notify.FORMAT_CHOICES,
            credentials=notify.CREDENTIALS,
        )

    async def _set_secret(self, form: Form) -> None:
        """The value is never sent back, even after an error."""
        name = form.get("secret", "").strip()
        text = form.get("value", "").replace("\r\n", "\n")  # a browser sends each line break as CRLF
        line = text.removesuffix("\n")
        value = text if "\n" in line else line  # as `meshcron secret set` does
        try:
            await self.context.secrets.put(self.caller, name, value)
        except (InvalidRequest, Conflict) as error:
            wrong: dict[str, object] = {"value" if error.field == "value" else "secret": error}
            if error.why == NOT_A_VARIABLE:
                wrong["secret"] = VARIABLE_RULE
            await self._reject(secret_form=FormFields({"secret": name, "value": ""}, wrong))
        else:
            if warning := invisible.in_secret("The secret was saved, but its value", value):
                note = {"value": f"{warning}. If that is a mistake, set the secret again."}
                await self._show(secret_form=FormFields({"secret": name, "value": ""}, note))
            else:
                self.go(f"{URL}#secrets")

    async def _reject(self, **variables: object) -> None:
        self.set_status(HTTPStatus.BAD_REQUEST)
        await self._show(**variables)

    async def _show(self, **overrides: object) -> None:
        service = self.context.service
        known, members, users = service.catalog.tokens(), service.cluster.member_views(), self.context.secrets.users()
        names = {member.node_id: member.name for member in members}
        parents = {
            token.sha256: f"local token of {names[token.node_id]}" if token.node_id in names else token.name
            for token in known
        }
        now_us = self.context.wall_clock_us()
        variables: Mapping[str, object] = {
            "receivers": notify.listed(self.context),
            "secrets": [
                (secret.name, secret_of(secret), users.get(secret.name, ())) for secret in self.context.secrets.all()
            ],
            "secret_form": FormFields({"secret": "", "value": ""}, {}),
            "tokens": [token for token in known if not token.node_id and not token.parent],
            "devices": [
                (token, parents.get(token.parent, ""))
                for token in known
                if token.parent and token.expires_wall_us > now_us
            ],
            "own_id": self.caller.token_id,
            "job_names": self.context.tokens.job_names,
            "local_tokens": [names[token.node_id] for token in known if token.node_id in names],
            "token_form": FormFields(NEW_TOKEN, {}),
            "roles": ROLES,
            "lifetimes": LIFETIMES,
            "created": None,
            "backup_age_us_max": BACKUP_AGE_US_MAX,
            "retention": History(),
            "failures_kept": FAILURES_KEPT,
            "settings": self.context.settings,
            "members": members,
            "versions": {member.version for member in members if member.version},
            "refused_names": [member.name for member in members if member.is_refused],
            "protocols": {member.protocol for member in members if member.protocol},
            **notify.form_values(),
            **overrides,
        }
        self.show_page("settings.html", "Settings", **variables)
