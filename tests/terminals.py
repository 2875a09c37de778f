"""Reading the complete output of a pseudo-terminal."""

from __future__ import annotations

import errno
import os


def drain(reader: int) -> bytes:
    """Read until the last writer has closed the terminal, and close `reader`.

    Linux reports the close as EIO, but it delivers the output asynchronously. A read that overlaps the close can
    therefore fail before the last lines arrive. A read that starts after the close waits for them.
    """
    try:
        before_close = _read_until_eio(reader)
        return before_close + _read_until_eio(reader)
    finally:
        os.close(reader)


def _read_until_eio(reader: int) -> bytes:
    chunks = []
    try:
        while chunk := os.read(reader, 65536):
            chunks.append(chunk)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
    return b"".join(chunks)
