"""The form that edits a receiver: its values, the receiver that they describe, and the merge with another edit."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any
from urllib.parse import parse_qsl, urlencode

from meshcron.domain.event_types import EVENTS, RECEIVER_EVENTS
from meshcron.domain.model import Resource
from meshcron.domain.notices import HIDDEN, Receiver
from meshcron.domain.resource_revisions import revision_of
from meshcron.errors import InvalidRequest, MeshcronError, PreconditionFailed
from meshcron.formats.api_constants import RECEIVER_KINDS
from meshcron.service.admin.receivers import Receivers, receiver_of
from meshcron.service.caller import Caller
from meshcron.service.keyring import LockedReceiver
from meshcron.service.schema import fields
from meshcron.service.schema.receiver_form import receiver_of_body
from meshcron.text.headers import header_lines
from meshcron.text.receivers import redacted_address
from meshcron.web.form_errors import COMBINED, CheckedForm, Rewordings, explain
from meshcron.web.form_page import shown_revision
from meshcron.web.page import Form
from meshcron.web.receiver_forms import FORMAT_CHOICES, REWORDINGS, ask_again
from meshcron.web.widgets.markup import Markup, join

SHOWN = ("digest", "timezone", "server", "sender", "format", "ca")
"""The text fields whose stored values the form for editing shows."""

CREDENTIALS = MappingProxyType({"password": "password or key", "headers": "headers", "template": "template"})
"""The fields that are kept if they are left empty, with their names in a sentence."""

INPUTS = MappingProxyType(
    {
        "mail": ("to", "server", "sender", "digest", "timezone", "password", "ca"),
        "webhook": ("to", "digest", "timezone", "format", "password", "headers", "template", "ca"),
        "ping": ("to", "headers", "ca"),
        "apprise": ("to", "digest", "timezone"),
    }
)
"""The text fields of the form for each kind of receiver."""

REMOVED = (
    "Another user has removed this receiver, with its credentials. Nothing was saved. "
    "To create it again, complete the form and save it."
)

FILL_OR_REMOVE = "fill in this field, or select Remove below it"

EDIT_REWORDINGS: Rewordings = {**REWORDINGS, ("to", "is missing"): "Enter the URL."}


async def save(receivers: Receivers, caller: Caller, form: Form) -> None:
    """Stores the receiver of a submitted form. Raises InvalidRequest, and PreconditionFailed after another edit."""
    name = form.get("receiver", "")
    stored = receivers.find(name)
    if revision_of(stored) != shown_revision(form):  # the form must not be validated against another version
        raise PreconditionFailed(f"the receiver {name!r} has changed")
    old = _receiver(stored, form)
    try:
        old = receivers.decrypted(name) if stored else old
    except LockedReceiver:
        _require_credentials(form, old)
    await receivers.put(caller, name, _edited(form, old), if_revision=revision_of(stored))


def form_values(stored: Resource | None, form: Form, error: MeshcronError | None = None) -> dict[str, object]:
    """What receiver_edit.html needs to show a receiver, or a rejected form with its error.

    The form is always based on the stored version. If that is not the one that the user has edited, it combines both.
    """
    receiver = _receiver(stored, form)
    current = _texts(receiver)
    credentials = dict(CREDENTIALS) | ({} if receiver.kind == "mail" else {"to": "URL"})
    mine = {key: form[key].replace("\r\n", "\n") for key in current if key in form and key not in credentials}
    wrong, notice = dict[str, Markup](), Markup()
    if error and revision_of(stored) == shown_revision(form):
        wrong, notice = _explain(error, form, receiver.kind)
    elif error and stored is None:
        notice = join(REMOVED)
    elif error:
        original = dict(parse_qsl(form.get("original", ""), keep_blank_values=True))
        mine = {key: text for key, text in mine.items() if text != original.get(key) and text != current[key]}
        wrong = {
            key: join("The other user has saved: ", _label(key, current[key]))
            for key in mine
            if current[key] != original.get(key)
        }
        notice = join(COMBINED.format(kind="receiver"), " In a conflict, it shows your value." if wrong else "")
    ask_again(wrong, {key: label for key, label in credentials.items() if form.get(key)})
    hidden = {"kind": receiver.kind, "revision": str(revision_of(stored)), "original": urlencode(current)}
    return {
        "stored": receiver,
        "address": redacted_address(receiver) if stored else "",
        "form": CheckedForm(current | mine | hidden, wrong, notice),
        "inputs": INPUTS[receiver.kind],
        "events": {event: EVENTS[event].label for event in RECEIVER_EVENTS},
        "formats": FORMAT_CHOICES,
        "credentials": CREDENTIALS,
    }


def _receiver(stored: Resource | None, form: Form) -> Receiver:
    """The stored receiver. If it was removed, an empty one of its kind. Raises InvalidRequest."""
    if stored:
        return receiver_of(stored)
    kind: Any = fields.choice(*RECEIVER_KINDS)(form.get("kind", "mail"), "kind")
    return Receiver(kind=kind, to="")


def _explain(error: MeshcronError, form: Form, kind: str) -> tuple[dict[str, Markup], Markup]:
    """An error about the events is shown at the checked event that it names."""
    checked = (event for event in RECEIVER_EVENTS if form.get(f"on-{event}") == "true")
    named = (f"on-{event}" for event in checked if f'"{event}"' in str(error))
    return explain(error, {key: key for key in INPUTS[kind]} | {"on": next(named, "")}, EDIT_REWORDINGS)


def _label(key: str, text: str) -> str:
    if key == "ca" and text:
        return "another certificate"
    return text or "no value"


def _texts(receiver: Receiver) -> dict[str, str]:
    """The initial values of the form. A URL is a credential."""
    checked = {f"on-{event}": event in receiver.on for event in RECEIVER_EVENTS} | {"every_job": receiver.every_job}
    checked |= {f"remove-{key}": False for key in CREDENTIALS}
    return {
        "to": receiver.to if receiver.kind == "mail" else "",
        **dict.fromkeys(CREDENTIALS, ""),
        **{key: getattr(receiver, key) for key in SHOWN},
        **{key: "true" if value else "false" for key, value in checked.items()},
    }


def _require_credentials(form: Form, locked: Receiver) -> None:
    """Raises InvalidRequest unless the form replaces each credential of a receiver that cannot be decrypted."""
    why = "this agent cannot decrypt the stored value"
    if locked.kind != "mail" and form.get("to", "").strip() in {"", locked.to}:
        raise InvalidRequest("to", why, "enter the whole URL")
    for key in CREDENTIALS:
        if getattr(locked, key) and not (form.get(key, "").strip() or form.get(f"remove-{key}") == "true"):
            raise InvalidRequest(key, why, FILL_OR_REMOVE)


def _edited(form: Mapping[str, str], old: Receiver) -> Receiver:
    """Applies the form to a decrypted receiver. Raises InvalidRequest, also if a credential would be lost."""
    texts = {key: form.get(key, text) for key, text in _texts(old).items()}
    to = texts["to"].strip()
    if old.kind != "mail" and to.endswith(HIDDEN) and to != redacted_address(old):
        raise InvalidRequest("to", "is incomplete", "enter the whole URL, or leave the field empty to keep it")
    events = dict.fromkeys((*old.on, *RECEIVER_EVENTS))
    body: dict[str, object] = {
        "kind": old.kind,
        "to": to if to or old.kind == "mail" else old.to,
        "on": [event for event in events if texts[f"on-{event}"] == "true"],
        "every_job": texts["every_job"] == "true",
        **{key: texts[key].replace("\r\n", "\n") for key in SHOWN},
    }
    for key in CREDENTIALS:
        if texts[key].strip() or texts[f"remove-{key}"] == "true":
            body[key] = header_lines(texts[key].splitlines()) if key == "headers" else texts[key].replace("\r\n", "\n")
    new = receiver_of_body(body, old)
    for key, name in CREDENTIALS.items():
        if key not in body and getattr(old, key) != getattr(new, key):
            raise InvalidRequest(key, f"the stored {name} cannot be kept with another server or format", FILL_OR_REMOVE)
    return new
