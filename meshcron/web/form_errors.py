"""Puts an error beside its field, and rewords what it says about the API or the command line."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

from meshcron.errors import Conflict, InvalidRequest, MeshcronError, OutcomeUnknown
from meshcron.web.widgets.form_fields import FormFields, message
from meshcron.web.widgets.markup import Markup, join, tag

Rewordings = Mapping[tuple[str, str], str]
"""(The field of an error, a part of its reason or hint) -> what the page says instead."""

COMBINED = (
    "Another user saved this {kind} while you were editing it. Your changes are not saved yet. "
    "The form combines both versions."
)

NO_ERRORS: Mapping[str, object] = MappingProxyType({})


class CheckedForm(FormFields):
    """The fields of a form, and a `notice` about the whole form."""

    def __init__(self, texts: Mapping[str, str], wrong: Mapping[str, object] = NO_ERRORS, notice: object = "") -> None:
        super().__init__(texts, wrong)
        self.is_rejected = bool(wrong or notice)
        """If so, the page shows the form even without a leader, because it holds the user's input."""
        shown = tag("p", notice, class_="wrong", role="alert", tabindex=-1, autofocus=not wrong)
        self.notice = shown if notice else Markup()
        """It gets the focus unless a field does, because the form may be far down the page."""


def explain(
    error: MeshcronError, inputs: Mapping[str, str], rewordings: Rewordings
) -> tuple[dict[str, Markup], Markup]:
    """The text of an error by the name of its input, or else a notice. `inputs` has the input for each field."""
    if not isinstance(error, InvalidRequest | Conflict):
        outcome = "It may have been saved" if isinstance(error, OutcomeUnknown) else "Nothing was saved"
        return {}, join(f"{outcome}: {error}.")
    field = error.field.partition(".")[0]
    name = inputs.get(field, "")
    reworded = (text for (key, part), text in rewordings.items() if key == field and part in str(error))
    text = join(next(reworded, None) or message(error, name))
    return ({name: text}, Markup()) if name else ({}, text)


def taken(kind: str, action: str, url: str) -> Markup:
    """The error for a name that is in use, with a link to the form that changes its owner."""
    return join(f"A {kind} with this name already exists. Choose another name, or ", tag("a", action, href=url), ".")
