"""Makes a job's output safe for a terminal: keeps the colors, and removes all other control sequences."""

from __future__ import annotations

import re
import sys

SEQUENCE = re.compile(
    rb"\x1b(?:"
    rb"\[[0-?]*[ -/]*[@-~]"  # CSI: colors, the cursor, clearing
    rb"|[\]PX^_][^\x07\x1b]*(?:\x07|\x1b\\)"  # OSC and similar strings: the title, the clipboard, links
    rb"|[ -/]*[0-Z\\`-~])"  # a single letter: character sets, a reset
)
"""An escape sequence as a whole (ECMA-48, 5.3 to 5.6)."""

COLOR = re.compile(rb"\x1b\[[0-9;:]*m")
HIDDEN = re.compile(rb"[\[;]0*8[;m]")
"""The color code that hides text."""

BEGUN = re.compile(rb"(?:\x1b(?:\[[0-?]*[ -/]*|[\]PX^_][^\x07\x1b]*\x1b?|[ -/]*)?|\xc2|\r)\Z")
"""An incomplete sequence at the end of a chunk. The next chunk may complete it."""

_ASCII_CONTROL = rb"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]"
CONTROLS = re.compile(rb"%b|\xc2(?:[\x80-\x9f]|(?=%b|\xc2|\Z))" % (_ASCII_CONTROL, _ASCII_CONTROL))
"""Control characters: those of ASCII except tab and newline, and those of ISO 6429 as UTF-8.

It also matches the first byte of the latter before anything that may be removed. That byte would otherwise form a
control character with a later one.
"""

HELD_BYTES_MAX = 4096
"""The maximum length of a sequence. A longer one does not count as a sequence."""

RESET = b"\x1b[0m"


class Cleaner:
    """Cleans an output that arrives in chunks. A chunk may end in the middle of a sequence.

    Changes nothing with `raw`, or if standard output is not a terminal.
    """

    def __init__(self, *, raw: bool) -> None:
        self._raw = raw or not _on_a_terminal()
        self._held = b""
        self._colored = False

    def clean(self, chunk: bytes) -> bytes:
        """Clean a chunk, together with the bytes that were held back from the previous one."""
        if self._raw:
            return chunk
        chunk, self._held = self._held + chunk, b""
        begun = BEGUN.search(chunk)
        if begun and len(begun[0]) < HELD_BYTES_MAX:
            chunk, self._held = chunk[: begun.start()], begun[0]
        return self._cleaned(chunk)

    def end(self) -> bytes:
        """The bytes that are still held back, and a color reset, so that the user's prompt does not turn red."""
        rest, self._held = self._cleaned(self._held), b""
        return rest + (RESET if self._colored else b"")

    def _cleaned(self, chunk: bytes) -> bytes:
        kept = []
        at = 0
        for found in SEQUENCE.finditer(chunk):
            kept.append(_plain(chunk[at : found.start()]))
            at = found.end()
            if COLOR.fullmatch(found[0]) and not HIDDEN.search(found[0]):
                kept.append(found[0])
                self._colored = found[0] not in {RESET, b"\x1b[m"}
        return b"".join([*kept, _plain(chunk[at:])])


def _on_a_terminal() -> bool:
    return sys.stdout is not None and sys.stdout.isatty()  # None: it is closed


def _plain(text: bytes) -> bytes:
    """Text without control characters. A carriage return becomes a new line, so that it overwrites nothing."""
    return CONTROLS.sub(b"", text.replace(b"\r\n", b"\n").replace(b"\r", b"\n"))
