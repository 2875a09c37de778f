"""A secret is masked as libraries and shells print it. Parts of a secret are not masked."""

from __future__ import annotations

import base64
import html
import json
import os
import random
import shlex
import subprocess
from collections.abc import Callable
from urllib.parse import quote, quote_plus

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshcron.runtime.processes.mask_output import masker_for

ALPHABET = "abcXYZ019 '''\"\"\\\\/&<>$`!#%*+,;=?@[]{}|~^()-_.:äß€😀\t"

MARK = "Qq7Zz"
"""Each random password has these letters in its middle. Every escape leaves them, so they show a leak."""

ESCAPES: dict[str, Callable[[str], str]] = {
    "plain": str,
    "repr": repr,
    "repr beside both quotes": lambda text: repr(f"'\" {text} "),
    "ascii": ascii,
    "bytes": lambda text: repr(text.encode()),
    "JSON": json.dumps,
    "JSON in UTF-8": lambda text: json.dumps(text, ensure_ascii=False),
    "shlex": shlex.quote,
    "quote": quote,
    "quote without slashes": lambda text: quote(text, safe=""),
    "quote_plus": quote_plus,
    "HTML": html.escape,
    "XML": lambda text: html.escape(text, quote=False),
    "JSON in a traceback": lambda text: repr(json.dumps({"password": text})),
    "a traceback in JSON": lambda text: json.dumps(repr(ValueError(text))),
    "JSON in JSON": lambda text: json.dumps(json.dumps(text)),
    "JSON in a command": lambda text: shlex.quote(json.dumps(text)),
}


def masked(secret: str, output: bytes, chunk_bytes: int = 1 << 20) -> bytes:
    masker = masker_for([secret.encode().hex()])
    chunks = (output[at : at + chunk_bytes] for at in range(0, len(output), chunk_bytes))
    return b"".join(map(masker.masked, chunks)) + masker.end()


halves = st.text(ALPHABET + "\n\x1b\x7f\u2028", min_size=1, max_size=8).filter(lambda half: half == half.strip("\n"))
passwords = st.tuples(halves, halves).map(MARK.join)


@given(passwords, st.integers(1, 200))
def test_no_escaped_form_of_a_password_passes_however_the_output_is_split(password: str, chunk_bytes: int) -> None:
    output = "".join(f"{name}: {escape(password)}\n" for name, escape in ESCAPES.items()).encode()
    shown = masked(password, output, chunk_bytes)
    assert MARK.encode() not in shown
    assert shown == masked(password, output)


@given(passwords, st.text("abc", max_size=5), st.sampled_from(["", "\n", "@host"]), st.integers(1, 20))
def test_base64_shows_at_most_a_few_bits_of_a_password(password: str, user: str, after: str, chunk_bytes: int) -> None:
    for encode in (base64.b64encode, base64.urlsafe_b64encode):
        head, _, tail = masked(password, encode(f"{user}:{password}{after}".encode()), chunk_bytes).partition(b"***")
        assert len(head) * 6 < (len(user) + 2) * 8
        assert len(tail.rstrip(b"=")) * 6 < (len(after) + 2) * 8


@pytest.mark.expensive
@pytest.mark.parametrize("locale", ["C", "C.UTF-8"])
@pytest.mark.parametrize(
    ("shell", "commands"),
    [("bash", 'printf "%q\\n" "$PW"; declare -p PW; echo "${PW@Q}"; : "u:$PW@h"'), ("dash", "export -p; set")],
    ids=["bash", "dash"],
)
def test_a_shell_does_not_show_a_password_in_its_trace_or_its_variables(shell: str, commands: str, locale: str) -> None:
    seeded = random.Random(128)
    for _ in range(60):
        password = MARK.join("".join(seeded.choices(ALPHABET, k=seeded.randint(1, 6))) for _ in range(2))
        env = {"PATH": os.environ["PATH"], "LC_ALL": locale, "PW": password}
        done = subprocess.run([shell, "-xc", f': "$PW"; {commands}'], env=env, capture_output=True, check=True)
        output = done.stdout + done.stderr
        assert output.count(MARK.encode()) >= 3
        assert MARK.encode() not in masked(password, output), password


@pytest.mark.parametrize(
    ("secret", "output"),
    [
        ("a<b>&c\u2028ä", rb"a\u003cb\u003e\u0026c\u2028" + "ä".encode()),  # Go
        ("a/b ä", rb"a\/b \u00e4"),  # PHP
        ("it's ä", b"it's%20%C3%A4"),  # JavaScript and jq
        ("it's a/b!", b"it%27s%20a/b!"),  # Node's URL
        ("it's a/b!", rb"it'\''s a/b'\!'"),  # Git
        ("it's ä", b"it%27s+%c3%a4"),
        ("pässword", base64.b64encode("pässword".encode("latin-1"))),
        ("x" * 100, base64.encodebytes(b"x" * 100).strip()),
        ("user\nit's a line\n", rb"it'\''s a line"),
    ],
)
def test_the_forms_of_other_programs_are_masked(secret: str, output: bytes) -> None:
    assert masked(secret, output) == b"***"


def test_only_a_whole_secret_and_its_long_lines_are_masked() -> None:
    key = "-----BEGIN\nMIIEvgIBADANBg\nabc\n"
    assert masked(key, b"abc MIIEvgIBADANBg MIIEvgIB " + key.encode()) == b"abc *** MIIEvgIB ***\n"
    assert masked("it's a secret", b"it's a, 'secret', it%27s") == b"it's a, 'secret', it%27s"
