"""The base class of the pages whose forms keep their input after an error, and undo no change of another user."""

from __future__ import annotations

import re
from contextlib import suppress
from http import HTTPStatus

from meshcron.domain.reasons import shortlist
from meshcron.domain.resource_revisions import ABSENT, revision_of
from meshcron.errors import Conflict, Forbidden, MeshcronError, PreconditionFailed, Unauthenticated
from meshcron.service.admin.resources import Resources
from meshcron.web.page import Form, Page
from meshcron.web.widgets import links

JOBS_NAMED_MAX = 10

_REVISION = re.compile(r"[0-9]{1,18}")


def shown_revision(form: Form) -> int:
    """The revision of the resource that a form was filled from. A form without one can replace nothing."""
    text = form.get("revision", "")
    return int(text) if _REVISION.fullmatch(text) else ABSENT


class FormPage(Page):
    """`post` lets errors propagate, and `show_rejected` shows them. That includes a failure to reach the leader."""

    def show_rejected(self, form: Form, error: MeshcronError) -> None:
        """Shows the submitted form again, with its input and the error. Raises `error` if the form has no input."""
        raise NotImplementedError

    def write_error(self, status_code: int, **kwargs: object) -> None:
        """Shows a rejected form again, if the caller may use it."""
        info = kwargs.get("exc_info")
        error = info[1] if isinstance(info, tuple) else None
        if self.request.method == "POST" and isinstance(error, Unauthenticated):
            self.go(links.page_url("login", next=self.request.uri))  # drafts.js restores the input afterwards
            return
        if isinstance(error, MeshcronError) and not isinstance(error, Forbidden) and self._may_post():
            with suppress(MeshcronError):
                self.set_status(self.context.refusal(error, self.request.headers).status)
                self.show_rejected(self.form(), error)
                return
        super().write_error(status_code, **kwargs)

    def _may_post(self) -> bool:
        caller = self.auth_result.caller
        return self.request.method == "POST" and caller is not None and caller.may(self.NEEDS["POST"])

    async def remove_confirmed(
        self, resources: Resources, name: str, *, verb: str, effect: str, back: str, fields: dict[str, str]
    ) -> None:
        """Asks before it removes a resource, and again if that has changed since. The answer posts `fields`."""
        if jobs := resources.users().get(name):
            why = f"the {resources.KIND} {name} is in use by {shortlist(jobs, JOBS_NAMED_MAX)}"
            raise Conflict("name", why, "remove it from these jobs first")
        warning = ""
        if revision := shown_revision(self.form()):
            try:
                await resources.delete(self.caller, name, if_revision=revision)
            except PreconditionFailed:
                self.set_status(HTTPStatus.PRECONDITION_FAILED)
                warning = f"Another user has just changed this {resources.KIND}, so it was kept."
            else:
                self.go(back)
                return
        fields = fields | {"revision": str(revision_of(resources.get(name)))}
        self.confirm(f"{verb} the {resources.KIND} {name}?", effect, verb, back, fields, warning)
