"""Serves the style sheet, scripts and icons. Each URL contains a digest of all files, so browsers can cache them."""

from __future__ import annotations

import hashlib
from functools import cache
from http import HTTPStatus
from pathlib import Path
from types import MappingProxyType
from typing import ClassVar

from msgspec import Struct
from tornado.web import HTTPError

from meshcron.api.base.handler import Handler

TYPES = MappingProxyType(
    {"css": "text/css; charset=UTF-8", "js": "text/javascript; charset=UTF-8", "svg": "image/svg+xml"}
)
"""File name extension -> media type."""

CACHE_CONTROL = "private, max-age=31536000, immutable"
"""Browsers may cache a file for a year, because a changed file has another URL."""

VERSION_DIGITS = 12


class StaticFiles(Struct, frozen=True):
    """Every file by its name, and the digest of all."""

    contents: dict[str, bytes]
    version: str


@cache
def static_files() -> StaticFiles:
    """Reads all files once and keeps them in memory. They are small."""
    directory = Path(__file__).with_name("static")
    contents = {file.name: file.read_bytes() for file in directory.iterdir() if file.name.rpartition(".")[2] in TYPES}
    digest = hashlib.sha256()
    for name in sorted(contents):
        digest.update(name.encode() + contents[name])
    return StaticFiles(contents, digest.hexdigest()[:VERSION_DIGITS])


def static_url(name: str) -> str:
    """The URL of a file."""
    found = static_files()
    assert name in found.contents, name
    return f"/ui/static/{found.version}/{name}"


class StaticFileHandler(Handler):
    """`GET /ui/static/{version}/{name}`. The page may come from an agent of another version. Then the browser gets our
    version of the file, but must not cache it."""

    NEEDS: ClassVar = {"GET": "open"}
    LOCAL = True

    def get(self, version: str, name: str) -> None:
        """The file."""
        found = static_files()
        content = found.contents.get(name)
        if content is None:
            raise HTTPError(HTTPStatus.NOT_FOUND)
        self.set_header("Content-Type", TYPES[name.rpartition(".")[2]])
        if version == found.version:
            self.set_header("Cache-Control", CACHE_CONTROL)
        self.finish(content)
