"""The state of an open job form, which travels in its inputs."""

from __future__ import annotations

import json
from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

from meshcron.domain.model import Job
from meshcron.errors import InvalidRequest
from meshcron.service.schema.bodies import JsonObject, parse_object
from meshcron.web.job_merge import version
from meshcron.web.widgets.job_fields import Texts
from meshcron.web.widgets.job_yaml import YAML

FORM, BOTH = "form", "both"
"""With YAML, the values of `Draft.editing`. BOTH means that it is unknown, so the user must choose before saving."""


class Stored(Struct, frozen=True):
    """The job that a form starts from: the stored job, or the template for a new job."""

    job: Job
    revision: int = 0
    uid: int = 0


class Draft(Struct, frozen=True):
    """The form as the user filled it in."""

    texts: Texts
    editing: str
    """The side that the user edits."""
    yaml: str
    """While the user edits the inputs, this stays as it is. They are applied to its job, or without text to the stored
    job, which supplies what they cannot show."""
    uid: str
    revision: str
    """The revision of the job when the form was opened; 0 for a new job."""
    original: str
    """The `snapshot` of that revision; "" = unknown."""

    @classmethod
    def of(cls, texts: Texts, form: Mapping[str, str]) -> Draft:
        """The draft in a submitted form."""
        editing = form["editing"] if form.get("editing") in {FORM, YAML} else BOTH
        yaml = form.get(YAML, "").replace("\r\n", "\n")
        return cls(texts, editing, yaml, form.get("uid", ""), form.get("revision", "0"), form.get("original", ""))

    @property
    def hidden(self) -> Texts:
        """The values of the hidden inputs."""
        return {"editing": self.editing, "uid": self.uid, "revision": self.revision, "original": self.original}

    @property
    def original_keys(self) -> JsonObject | None:
        """The keys and values of the job when the form was opened, or None if they are unknown."""
        try:
            return parse_object(self.original.encode())
        except InvalidRequest:
            return None

    @property
    def original_name(self) -> str:
        """The name of the job when the form was opened; "" = unknown."""
        return str((self.original_keys or {}).get("name", ""))

    def named(self, name: str) -> Draft:
        """The draft with this job name. The form of a stored job has no input for it."""
        return replace(self, texts=self.texts | {"name": name})

    def is_outdated(self, stored: Stored) -> bool:
        """Whether saving could undo a change since the form was opened. A new job has none."""
        if not stored.revision:
            return False
        return self.original != snapshot(stored.job) if self.original else self.revision != str(stored.revision)


def snapshot(job: Job) -> str:
    """What a user can edit of a job, on one line."""
    return json.dumps(version(job), ensure_ascii=False)
