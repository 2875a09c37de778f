"""The forms that add a secret and replace its value. The value is never sent back, even after an error."""

from __future__ import annotations

from typing import ClassVar

from meshcron.domain.resource_revisions import revision_of
from meshcron.errors import MeshcronError, PreconditionFailed
from meshcron.service.admin.secrets import secret_of
from meshcron.service.schema.fields import NOT_A_VARIABLE
from meshcron.text import invisible
from meshcron.web.form_errors import CheckedForm, Rewordings, explain, taken
from meshcron.web.form_page import FormPage, shown_revision
from meshcron.web.page import Form
from meshcron.web.widgets import links

LIST_URL = f"{links.page_url('settings')}#secrets"

REWORDINGS: Rewordings = {
    ("name", NOT_A_VARIABLE): "Use only letters, digits and _, and no digit first: a job gets the secret as a variable."
}


def value_of(form: Form) -> str:
    """The submitted value. One line loses its line break, as with `meshcron secret set`."""
    text = form.get("value", "").replace("\r\n", "\n")  # a browser sends each line break as CRLF
    line = text.removesuffix("\n")
    return text if "\n" in line else line


def saved_warning(value: str) -> str:
    """What may be a mistake in a value that was saved; "" = nothing."""
    warning = invisible.in_secret("The secret was saved, but its value", value)
    return f"{warning}. If that is a mistake, replace the value." if warning else ""


def rejected_new(form: Form, error: MeshcronError) -> CheckedForm:
    """The form for a new secret, with its error."""
    name = form.get("secret", "").strip()
    if isinstance(error, PreconditionFailed):
        exists = taken("secret", "replace its value", links.page_url("secrets", name))
        return CheckedForm({"secret": name, "value": ""}, {"secret": exists})
    return CheckedForm({"secret": name, "value": ""}, *explain(error, {"name": "secret", "value": "value"}, REWORDINGS))


class SecretPage(FormPage):
    """`/ui/secrets/{name}`."""

    NEEDS: ClassVar = {"GET": "editor", "POST": "editor"}
    HERE = "Settings"

    def get(self, name: str) -> None:
        """Shows when the secret was set and which jobs use it, and the form for a new value."""
        self._show(name, CheckedForm({"value": "", "revision": str(revision_of(self.context.secrets.get(name)))}))

    async def post(self, name: str) -> None:
        """Replaces the value, unless another user has done so since the form was shown."""
        form = self.form()
        saved = await self.context.secrets.put(self.caller, name, value_of(form), if_revision=shown_revision(form))
        if warning := saved_warning(value_of(form)):
            self._show(name, CheckedForm({"value": "", "revision": str(revision_of(saved))}, {"value": warning}))
        else:
            self.go(LIST_URL)

    def show_rejected(self, form: Form, error: MeshcronError) -> None:
        """The form gets the current revision only together with the notice of the other user's change."""
        name = self.path_args[0]
        if isinstance(error, PreconditionFailed):
            stored = self.context.secrets.find(name)
            change, action = ("replaced the value of", "replace theirs") if stored else ("deleted", "create it")
            notice = f"Another user has just {change} this secret. Nothing was saved. To {action}, save yours again."
            self._show(name, CheckedForm({"value": "", "revision": str(revision_of(stored))}, notice=notice))
        else:
            texts = {"value": "", "revision": str(shown_revision(form))}
            self._show(name, CheckedForm(texts, *explain(error, {"value": "value"}, REWORDINGS)))

    def _show(self, name: str, form: CheckedForm) -> None:
        stored, jobs = self.context.secrets.find(name), self.context.secrets.users().get(name, [])
        self.show_page("secret.html", name, name=name, stored=stored and secret_of(stored), jobs=jobs, form=form)
