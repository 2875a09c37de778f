"""The form that adds a receiver, and the choices and error texts that it shares with the form that edits one."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

from meshcron.domain.notices import FORMATS
from meshcron.errors import Conflict, MeshcronError
from meshcron.formats.api_constants import NO_RECEIVERS
from meshcron.service.admin.receivers import REPLACE_HINT
from meshcron.text.headers import header_lines
from meshcron.text.receivers import HEADER_CHARS_MAX, HEADERS_MAX
from meshcron.web.form_errors import CheckedForm, Rewordings, explain, taken
from meshcron.web.widgets import links
from meshcron.web.widgets.markup import Markup, join

KINDS = MappingProxyType(
    {
        "": "Detect from the address",
        "ping": "Ping (Healthchecks, Uptime Kuma, Cronitor)",
        "mail": "Mail to each job's owner",
    }
)
"""Kinds of receivers that the form offers."""

FORMAT_CHOICES = MappingProxyType({"": "Detect from the URL"} | {name: name for name in FORMATS})

OPTIONS = ("format", "headers", "ca")
"""The fields in the collapsed section of the form."""

BLANK = MappingProxyType(dict.fromkeys(("receiver", "to", "kind", "server", "password", *OPTIONS), ""))
"""The fields of the form for a new receiver."""

WRITE_ONLY = MappingProxyType(
    {
        "password": "The password of the mail server, or the key that signs a webhook.",
        "headers": "For a webhook or ping. One NAME: VALUE on each line.",
    }
)
"""The fields whose values are never sent back to the browser, with their hints."""

REWORDINGS: Rewordings = {
    ("name", "is reserved"): f"The name {NO_RECEIVERS} is reserved. Choose another name.",
    ("to", "is missing"): f'Enter a mail address or a URL, or select the kind "{KINDS["mail"]}".',
    ("server", "contains a password"): "Enter the password under Password or key. Here, every user could read it.",
    ("headers", "is not an object"): f"A receiver has at most {HEADERS_MAX} headers.",
    ("headers", "has a name that"): "Use only letters, digits and hyphens in the name of a header.",
    ("headers", "ASCII characters"): f"Use at most {HEADER_CHARS_MAX} ASCII characters in the value of a header.",
}


def body_of(form: Mapping[str, str]) -> dict[str, object]:
    """Converts the form to a body for the API. Empty fields are omitted. Raises InvalidRequest."""
    return {
        "name": form.get("receiver", "").strip(),
        "machine_alerts": True,
        **{key: form[key] for key in BLANK if key != "receiver" and form.get(key, "").strip()},
        "password": form.get("password", ""),
        "headers": header_lines(form.get("headers", "").splitlines()),
    }


def form_values(form: Mapping[str, str] = BLANK, error: MeshcronError | None = None) -> dict[str, object]:
    """What receiver_form.html needs to show an empty form, or a rejected form with its error."""
    texts = {key: form.get(key, "") for key in BLANK}
    inputs = {key: key for key in BLANK} | {"name": "receiver"}
    wrong, notice = explain(error, inputs, REWORDINGS) if error else ({}, Markup())
    if isinstance(error, Conflict) and error.hint == REPLACE_HINT:
        wrong["receiver"] = taken("receiver", "edit it", links.page_url("settings", edit=texts["receiver"].strip()))
    ask_again(wrong, {key: key for key in WRITE_ONLY if texts[key]})
    return {
        "new": CheckedForm(texts | dict.fromkeys(WRITE_ONLY, ""), wrong, notice),
        "hints": WRITE_ONLY,
        "has_options": any(texts[key] for key in OPTIONS),
        "kinds": KINDS,
        "formats": FORMAT_CHOICES,
    }


def ask_again(wrong: dict[str, Markup], typed: Mapping[str, str]) -> None:
    """Marks the credentials that the user has entered, because no response contains them. `typed` has their labels."""
    for key, label in typed.items():
        wrong[key] = join(join(wrong[key], " ") if key in wrong else "", f"Enter the {label} again.")
