"""Targets for the output of a job: on a terminal, on a page, in a notification, and with its secrets masked."""

from __future__ import annotations

import re
from unittest.mock import patch

from meshcron.cli.runs import terminal
from meshcron.domain import excerpts
from meshcron.runtime.notify import redaction
from meshcron.runtime.notify.text import one_line, plain
from meshcron.runtime.processes.mask_output import Masker
from meshcron.runtime.processes.search.program import Search
from meshcron.web.widgets.ansi import coloured
from tests.fuzz.target import Target, chunks_of, text_of

SPAN = re.compile(r'<span class="[a-z0-9 ]+">|</span>')

SECRET_REFERENCE = re.compile(rb"@(\d)")
SECRET_BYTES_MAX = 200


def _chunkings(data: bytes) -> list[list[bytes]]:
    """The data as a whole, and in small chunks of two sizes. Long data gets longer chunks, to save time."""
    size = 1 + len(data) // 50
    return [[data], chunks_of(data, size), chunks_of(data, size + 2)]


def check_output(data: bytes) -> bool:
    for chunks in _chunkings(data):
        _check_terminal(chunks)
    assert len({_has_error_line(chunks) for chunks in _chunkings(data)}) == 1, "the search depends on the chunks"

    tail = excerpts.tail_text(data, True)
    html_text = SPAN.sub("", "".join(coloured(tail)))
    assert not re.search("[<>\x1b]", html_text), "markup or an escape sequence reaches the page"
    assert not re.search("[\x1b\n]", one_line(tail))
    for shorten in (excerpts.excerpt_of, excerpts.last_line, excerpts.last_steps, plain):
        shorten(tail)
    return True


def _check_terminal(chunks: list[bytes]) -> None:
    with patch.object(terminal, "_on_a_terminal", lambda: True):
        cleaner = terminal.Cleaner(raw=False)
    shown = b"".join(map(cleaner.clean, chunks)) + cleaner.end()
    for text in terminal.COLOR.split(shown):
        assert not re.search(rb"[\x00-\x08\x0b-\x1f\x7f]|\xc2[\x80-\x9f]", text), "a control reaches the terminal"


def _has_error_line(chunks: list[bytes]) -> bool:
    search = Search("^ERROR$")
    return any(map(search.feed, chunks)) or bool(search.feed(b"", is_last=True))


def check_masking(data: bytes) -> bool:
    """The input is up to three secrets and an output, separated by `|`. In the output, `@0` is the first secret."""
    *secrets, template = data.split(b"|", 3)
    secrets = [secret[:SECRET_BYTES_MAX] for secret in secrets if secret]
    if not secrets:
        return False
    output = SECRET_REFERENCE.sub(lambda reference: secrets[int(reference[1]) % len(secrets)], template)
    masked = Masker(secrets).masked(output, is_last=True)
    for chunks in _chunkings(output):
        masker = Masker(secrets)
        assert b"".join(map(masker.masked, chunks)) + masker.end() == masked, "masking depends on the chunks"

    for secret in secrets:
        if b"*" in secret:  # the mask itself may complete it
            continue
        assert secret not in masked, "a secret is not masked"
        if re.fullmatch(rb"[!-~]{8,}", secret):
            token = secret.decode()
            assert token not in redaction.quoted(f"bad {token} {text_of(output)}", [token]), "a response shows a secret"
    return True


OUTPUTS = [
    b"\x1b[1;31mERROR\x1b[0m\r\n<b>\xc3\xa4",
    b"a\x1b]0;title\x07b\x1b[2J\x1b(B\x1b[8m",
    b"10%\r20%\x1b[GERROX\bR\n",
    b'Traceback (most recent call last):\n  File "x"\nValueError: y\n',
    b"\x1b]8;;http://host.example\x1b\\link\xc2\x9b",
]

SECRETS_AND_OUTPUTS = [
    b"hunter22|hunter2222|a @0 b @1 hunter2",
    b"abab|baba|ababab@0@1",
    b"line1\nline2|x @0\n",
    b"p%41ss&amp;word|p%2541ss",
]

TARGETS = {
    "output": Target(
        check_output,
        OUTPUTS,
        ["cli.runs.terminal", "web.widgets.ansi", "domain.excerpts", "runtime.processes.search.program"],
    ),
    "masking": Target(
        check_masking, SECRETS_AND_OUTPUTS, ["runtime.processes.mask_output", "runtime.notify.redaction"]
    ),
}
