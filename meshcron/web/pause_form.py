"""The form that asks when a pause ends. Every Pause button leads to it if the user's time is not valid."""

from __future__ import annotations

from collections.abc import Sequence

from meshcron.errors import InvalidRequest
from meshcron.web.page import Page
from meshcron.web.widgets.form_fields import FormFields
from meshcron.web.widgets.text import end_of_pause


def ask_end(
    page: Page, subject: str, back: str, names: Sequence[str] = (), error: InvalidRequest | None = None
) -> None:
    """Shows the form. `subject` is what it pauses, `back` is a URL, and `names` are the selected jobs."""
    sent = page.form()
    form = FormFields({key: sent.get(key, "") for key in ("until", "tag")}, {"until": error} if error else {})
    page.show_page("pause_form.html", f"Pause {subject}?", form=form, back=back, names=names)


def submitted_end(page: Page, subject: str, back: str, names: Sequence[str] = ()) -> int | None:
    """The end of the pause in the submitted form; INDEFINITE_US if it has none.

    Returns None after it has responded with the form, which has the input and its error.
    """
    try:
        return end_of_pause(page.form().get("until", ""), page.times())
    except InvalidRequest as error:
        page.set_status(page.context.refusal(error, page.request.headers).status)
        ask_end(page, subject, back, names, error)
        return None
