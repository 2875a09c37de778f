"""The sessions of the web UI that were signed out. No agent stores the other sessions."""

from __future__ import annotations

from collections.abc import Container, Mapping

import msgspec
from msgspec import Struct

from meshcron.core.catalog.state.meta_rows import json_text
from meshcron.formats.rows import Drop, MetaRow, Row

KEY = "sign-outs "
"""The key prefix of the `meta` rows. The hash of a token follows."""

LISTED_MAX = 100
"""How many sign-outs of one token are listed. The catalog applies this limit, so a change needs a new protocol."""


class TokenSignOuts(Struct, frozen=True, array_like=True):
    """The ended sessions of one token."""

    listed: dict[str, int] = {}
    """The time of each one's sign-in, by its ID."""
    until_wall_us: int = 0
    """Every session that began by this time has ended too. So a session stays ended when it leaves the list."""


class SignOuts(Struct):
    """The ended sessions, by the hash of their token."""

    by_token: dict[str, TokenSignOuts] = {}

    @classmethod
    def load(cls, meta: Mapping[str, str]) -> SignOuts:
        texts = {key.removeprefix(KEY): text for key, text in meta.items() if key.startswith(KEY)}
        return cls({sha256: msgspec.json.decode(text, type=TokenSignOuts) for sha256, text in texts.items()})

    def has(self, token_sha256: str, session_id: str, signed_in_wall_us: int) -> bool:
        """Whether a session has ended."""
        ended = self.by_token.get(token_sha256)
        return ended is not None and (session_id in ended.listed or signed_in_wall_us <= ended.until_wall_us)

    def add(self, token_sha256: str, session_id: str, signed_in_wall_us: int) -> Row:
        """End a session."""
        ended = self.by_token.get(token_sha256, TokenSignOuts())
        listed, until_wall_us = ended.listed | {session_id: signed_in_wall_us}, ended.until_wall_us
        if len(listed) > LISTED_MAX:
            until_wall_us = max(until_wall_us, listed.pop(min(listed, key=listed.__getitem__)))
        self.by_token[token_sha256] = ended = TokenSignOuts(listed, until_wall_us)
        return MetaRow(KEY + token_sha256, json_text(ended))

    def keep_only(self, token_hashes: Container[str]) -> list[Row]:
        """Forget the sessions of all other tokens."""
        gone = sorted(sha256 for sha256 in self.by_token if sha256 not in token_hashes)
        for sha256 in gone:
            del self.by_token[sha256]
        return [Drop("meta", (KEY + sha256,)) for sha256 in gone]
