"""What a job writes, made fit for a terminal: its colours stay, and nothing else that would control the terminal."""

from __future__ import annotations

import re
import sys

SEQUENCE = re.compile(
    rb"\x1b(?:"
    rb"\[[0-?]*[ -/]*[@-~]"  # CSI: colours, the cursor, clearing
    rb"|[\]PX^_][^\x07\x1b]*(?:\x07|\x1b\\)"  # OSC and its kin: the title, the clipboard, links
    rb"|[ -/]*[0-Z\\`-~])"  # a single letter: character sets, a reset
)
"""An escape sequence as a whole (ECMA-48, 5.3 to 5.6)."""

COLOUR = re.compile(rb"\x1b\[[0-9;:]*m")
HIDDEN = re.compile(rb"[\[;]0*8[;m]")
"""In a colour: text that is not to be seen."""

BEGUN = re.compile(rb"(?:\x1b(?:\[[0-?]*[ -/]*|[\]PX^_][^\x07\x1b]*\x1b?|[ -/]*)?|\xc2|\r)\Z")
"""The end of a piece that the next one may go on with."""

CONTROLS = re.compile(rb"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]|\xc2[\x80-\x9f]")
"""Single characters that control a terminal: ASCII's but tab and new line, and those of ISO 6429 as UTF-8."""

HELD_BYTES_MAX = 4096
"""A sequence that has not ended within so many bytes is none."""

RESET = b"\x1b[0m"


class Cleaner:
    """Cleans an output that comes in pieces; a sequence may be cut anywhere. With `raw`, and where standard output is
    no terminal, all stays as it is."""

    def __init__(self, *, raw: bool) -> None:
        self._raw = raw or not _on_a_terminal()
        self._held = b""
        self._coloured = False

    def clean(self, piece: bytes) -> bytes:
        """What may be shown of a piece, and of what was held back of the one before."""
        if self._raw:
            return piece
        piece, self._held = self._held + piece, b""
        begun = BEGUN.search(piece)
        if begun and len(begun[0]) < HELD_BYTES_MAX:
            piece, self._held = piece[: begun.start()], begun[0]
        return self._cleaned(piece)

    def end(self) -> bytes:
        """What was held back at last, and the end of a colour: the person's prompt shall not be red."""
        rest, self._held = self._cleaned(self._held), b""
        return rest + (RESET if self._coloured else b"")

    def _cleaned(self, piece: bytes) -> bytes:
        kept = []
        at = 0
        for found in SEQUENCE.finditer(piece):
            kept.append(_plain(piece[at : found.start()]))
            at = found.end()
            if COLOUR.fullmatch(found[0]) and not HIDDEN.search(found[0]):
                kept.append(found[0])
                self._coloured = found[0] not in {RESET, b"\x1b[m"}
        return b"".join([*kept, _plain(piece[at:])])


def _on_a_terminal() -> bool:
    return sys.stdout is not None and sys.stdout.isatty()  # None: it is closed


def _plain(text: bytes) -> bytes:
    """Text without controls. A carriage return would write over what stands in the line: each progress gets its own."""
    return CONTROLS.sub(b"", text.replace(b"\r\n", b"\n").replace(b"\r", b"\n"))
