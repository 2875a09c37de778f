"""Replaces the values of secrets in a job's output with `***`.

This is a program of its own, so that it outlives the agent, as jobs do. It reads what the job writes from standard
input and writes it to standard output, the file with the output. The values come as lines of hex from descriptor 3. It
ends when nobody can write to it any more. It imports nothing of ours and as little as possible, so that it starts fast.
"""

import os
import re
from collections.abc import Iterable

MASK = b"***"
VALUES_FD = 3
READ_BYTES = 64 * 1024


def begun(data: bytes, values: Iterable[bytes]) -> int:
    """How many bytes at the end of the data may be the beginning of a value."""
    most = 0
    for value in values:
        at = data.find(value[:1], max(0, len(data) - len(value) + 1))
        while at >= 0 and len(data) - at > most:
            if data[at : at + 16] == value[: min(16, len(data) - at)] and value.startswith(data[at:]):
                most = len(data) - at
            at = data.find(value[:1], at + 1)
    return most


class Masker:
    """Masks a stream, piece by piece. Where one value begins with another one, the longer one counts."""

    def __init__(self, values: Iterable[bytes]) -> None:
        self._values = sorted(set(values), key=len, reverse=True)
        self._pattern = re.compile(b"|".join(map(re.escape, self._values)))
        self._held = b""
        """The end of the last piece, held back because it may be the start of a secret."""

    def masked(self, piece: bytes) -> bytes:
        """Add a piece, and return the masked bytes that are safe to write."""
        data, at, shown = self._held + piece, 0, []
        until = len(data) - begun(data, self._values)
        while (found := self._pattern.search(data, at)) and found.start() < until:
            shown += [data[at : found.start()], MASK]
            at = found.end()
            if at > until:
                until = len(data) - begun(data[at:], self._values)
        self._held = data[until:]
        return b"".join([*shown, data[at:until]])

    def end(self) -> bytes:
        """Return the held bytes, masked, at the end of the stream."""
        data, self._held = self._held, b""
        return self._pattern.sub(MASK, data)


def write(data: bytes) -> None:
    """Write all of it. What a full disk does not take is lost, as it is for every job."""
    while data:
        try:
            data = data[os.write(1, data) :]
        except OSError:
            return


def main() -> None:
    """Mask standard input until its end."""
    with os.fdopen(VALUES_FD, "rb") as file:
        masker = Masker(bytes.fromhex(line.decode()) for line in file)
    while piece := os.read(0, READ_BYTES):
        write(masker.masked(piece))
    write(masker.end())


if __name__ == "__main__":
    main()
