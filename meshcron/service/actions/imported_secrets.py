"""Finds names for the secrets of an import, so that it never changes the value of an existing secret."""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterable

from meshcron.domain.resource_revisions import ABSENT
from meshcron.service.admin.secrets import Secrets
from meshcron.service.caller import Caller
from meshcron.text.secret_variables import RESERVED


class ImportedSecrets:
    """The secrets of one import. To store them, hold `Secrets.importing` from the start."""

    def __init__(self, secrets: Secrets, suffix: str) -> None:
        """`suffix`: where the jobs come from, such as the name of a machine."""
        self._secrets = secrets
        self._suffix = re.sub(r"[^A-Z0-9]+", "_", suffix.upper())
        self._stored = {secret.name: secret for secret in secrets.all()}
        self._new: dict[str, str] = {}

    def value_of(self, name: str) -> str | None:
        """None = there is no such secret, or it cannot be decrypted."""
        return self._secrets.decrypted(self._stored[name]) if name in self._stored else self._new.get(name)

    def name_for(self, variable: str, value: str, *, needs_suffix: bool = False) -> str:
        """The first of NAME, NAME_SUFFIX, NAME_SUFFIX_2, ... that is free or has the value. Raises InvalidRequest."""
        self._secrets.valid_value(value)
        suffixed = f"{variable.removeprefix(RESERVED)}_{self._suffix}"
        numbered = (f"{suffixed}_{number}" for number in itertools.count(2))
        names = itertools.chain([] if needs_suffix else [variable], [suffixed], numbered)
        name = next(name for name in names if self._is_free(name) or self.value_of(name) == value)
        if self._is_free(self._secrets.valid_name(name)):
            self._new[name] = value
        return name

    def _is_free(self, name: str) -> bool:
        return name not in self._stored and name not in self._new

    async def store(self, caller: Caller, names: Iterable[str]) -> None:
        """Creates those of these secrets from `name_for` that are missing. After an error, a repeat finds them."""
        for name in names:
            if name not in self._stored:
                self._stored[name] = await self._secrets.put(caller, name, self._new[name], if_revision=ABSENT)
