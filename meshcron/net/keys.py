"""Finds, parses and checks the cluster key, and derives other keys from it."""

from __future__ import annotations

import base64
import hashlib
import hmac
import os
import struct
from collections.abc import Mapping
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from meshcron.errors import StartRefused, WrongConfiguration
from meshcron.files import SAVE_AS_UTF_8, may_exist, saved_text

PREFIX = "mk1-"
"""The prefix of a key's text form. A future format gets another prefix, so that old agents reject it clearly."""

SECRET_BYTES = 32
"""Key length: 256 bits, as strong as the Curve25519 keys derived from it."""

CHECKSUM_BYTES = 3
"""With this checksum, one mistyped key in 2^24 goes undetected. Key and checksum fill exactly 56 base32 characters."""

TEXT_LETTERS = (SECRET_BYTES + CHECKSUM_BYTES) * 8 // 5
"""Length of a key's text form, without the prefix."""

FINGERPRINT_BYTES = 8
"""Length of a key's public identifier in mDNS: too short to be worth attacking, too long to collide by chance."""

DISTINCT_BYTES_MIN = 12
"""A key with fewer distinct bytes is rejected as not random. For a random key, the probability is below 1e-14."""

SALT = b"meshcron cluster key 1"
"""The HKDF salt. It separates our derived keys from any other use of the same secret."""

GATE = "gate"
GATE_CLIENT = "gate-client"
FINGERPRINT = "fingerprint"

VARIABLE = "MESHCRON_KEY"
SYSTEM_FILE = Path("/etc/meshcron/cluster.key")
FILE_NAME = "cluster.key"
"""The key file in the data directory.

It contains the key generated at the first start, or the one from MESHCRON_KEY.
"""

OLD_KEYS = "old-keys"
"""The subdirectory of the data directory with the keys that rotations have retired, one file per key."""

ROTATED_FILE = "rotated.key"
"""The file in the data directory with the current key, used while the configured source still has a retired key."""

FILE_BYTES_MAX = 4096
"""How much of a key file is read: enough for a key and blank lines. The path may name a device or image by mistake."""

REMEDY = (
    'copy it again from "meshcron key show --secret" on a machine that has it, or create one with "meshcron key new"'
)


class CurvePair(NamedTuple):
    """A CURVE key pair in the form that libzmq accepts: Z85 text, 40 characters each."""

    public: bytes
    secret: bytes


class ClusterKey:
    """The shared secret of a cluster. `repr` and `str` show only the fingerprint, so that no log can leak the key."""

    __slots__ = ("_secret",)

    def __init__(self, secret: bytes) -> None:
        """Wrap a secret of 256 random bits. Raises StartRefused if it has another length or follows a pattern."""
        _refuse_weak(secret)
        self._secret = secret

    @property
    def text(self) -> str:
        """The text form of the key: `mk1-` and 56 characters. It is secret."""
        return PREFIX + base64.b32encode(self._secret + _checksum(self._secret)).decode().lower()

    @property
    def fingerprint(self) -> str:
        """The key's public identifier: 16 hex digits that reveal nothing about the key."""
        return self.derive(FINGERPRINT, FINGERPRINT_BYTES).hex()

    def derive(self, label: str, length: int = SECRET_BYTES) -> bytes:
        """Derive `length` bytes (at most 8160) for one purpose. Different labels give independent bytes."""
        return hkdf(self._secret, SALT, label.encode(), length)

    def curve_pair(self, label: str) -> CurvePair:
        """Derive the CURVE key pair for one purpose: the join port's server (`GATE`) or its clients (`GATE_CLIENT`).

        All agents with this cluster key derive the same pair.
        """
        return curve_pair_of(self.derive(label))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ClusterKey) and hmac.compare_digest(self._secret, other._secret)

    def __hash__(self) -> int:
        return hash(self.fingerprint)

    def __repr__(self) -> str:
        return f"ClusterKey({self.fingerprint})"


def parse_key(text: str) -> ClusterKey:
    """Parse a key's text form, ignoring case, white space and dashes.

    Raises StartRefused, whose message never contains the key.
    """
    letters = "".join(text.split()).lower()
    if not letters:
        raise StartRefused("the cluster key is empty", REMEDY)
    if not letters.startswith(PREFIX):
        raise StartRefused(f'the cluster key does not begin with "{PREFIX}"', REMEDY)
    body = letters.removeprefix(PREFIX).replace("-", "")
    if len(body) != TEXT_LETTERS:
        raise StartRefused(f'the cluster key has {len(body)} characters after "{PREFIX}", not {TEXT_LETTERS}', REMEDY)
    try:
        raw = base64.b32decode(body, casefold=True)
    except ValueError:
        raise StartRefused("the cluster key has a character other than a-z and 2-7", REMEDY) from None
    secret, checksum = raw[:SECRET_BYTES], raw[SECRET_BYTES:]
    if not hmac.compare_digest(checksum, _checksum(secret)):
        raise StartRefused("the cluster key is mistyped (its checksum does not match)", REMEDY)
    return ClusterKey(secret)


class FoundKey(NamedTuple):
    """A cluster key and its source: the name of an environment variable, or a path."""

    key: ClusterKey
    source: str
    outdated: str = ""
    """The configured source, if it still contains a retired key. `source` is then ROTATED_FILE."""


def find_key(key_file: Path | None, data_dir: Path, environment: Mapping[str, str]) -> FoundKey | None:
    """Find and read the cluster key. Returns None if there is none.

    The sources are, in order: MESHCRON_KEY, `key_file`, SYSTEM_FILE and the data directory. The first one that exists
    is used, even if its key is invalid. If a key rotation has replaced that key, the new key in ROTATED_FILE is
    returned instead.

    Raises StartRefused if the key is invalid, `key_file` is missing, or a file is unreadable.
    """
    found, rotated = _configured_key(key_file, data_dir, environment), data_dir / ROTATED_FILE
    # os.path.exists, because a user who may read the key may still be locked out of the data directory
    if found and os.path.exists(rotated) and old_key_file(data_dir, found.key).exists():  # noqa: PTH110
        return FoundKey(read_key(rotated), str(rotated), found.source)
    return found


def old_key_file(data_dir: Path, key: ClusterKey) -> Path:
    """Return the path where a key is saved after a rotation has retired it."""
    return data_dir / OLD_KEYS / f"{key.fingerprint}.key"


def _configured_key(key_file: Path | None, data_dir: Path, environment: Mapping[str, str]) -> FoundKey | None:
    if text := environment.get(VARIABLE, "").strip():
        return FoundKey(_parsed(text, VARIABLE), VARIABLE)
    if key_file is not None:
        return FoundKey(read_key(key_file), str(key_file))
    for file in (SYSTEM_FILE, data_dir / FILE_NAME):
        if may_exist(file):
            return FoundKey(read_key(file), str(file))
    return None


def read_key(file: Path) -> ClusterKey:
    """Read the key in a file. Raises StartRefused if the key is invalid, or the file is missing or unreadable."""
    try:
        with file.open("rb") as stream:
            return _parsed(saved_text(stream.read(FILE_BYTES_MAX)), str(file))
    except OSError as error:
        raise StartRefused(f"{file}: cannot be read ({error.strerror})", "correct the path or its mode") from None
    except ValueError as error:
        raise StartRefused(f"{file}: {error}", f"{SAVE_AS_UTF_8}, or {REMEDY}") from None


def _parsed(text: str, source: str) -> ClusterKey:
    try:
        return parse_key(text)
    except StartRefused as refused:
        raise WrongConfiguration(f"{source}: {refused.cause}", refused.remedy) from None


def curve_pair_of(secret: bytes) -> CurvePair:
    """Build the CURVE key pair for a secret key of 32 bytes."""
    import zmq  # noqa: PLC0415 - here, because the command line reads keys and must start without libzmq
    from zmq.utils import z85  # noqa: PLC0415

    text = z85.encode(secret)
    return CurvePair(zmq.curve_public(text), text)


def raw_key(text: str) -> bytes:
    """Decode a CURVE key from Z85. Raises ValueError."""
    from zmq.utils import z85  # noqa: PLC0415 - as in `curve_pair_of`

    try:
        return bytes(z85.decode(text))
    except KeyError, struct.error:
        raise ValueError("not a key in Z85") from None


def new_curve_pair() -> CurvePair:
    """Generate a CURVE pair. An agent does this once and keeps the pair."""
    import zmq  # noqa: PLC0415 - as in `curve_pair_of`

    public, secret = zmq.curve_keypair()
    return CurvePair(public, secret)


def hkdf(key: bytes, salt: bytes, info: bytes, length: int) -> bytes:
    """HKDF with SHA-256 (RFC 5869), at most 255 blocks of 32 bytes."""
    pseudorandom = hmac.digest(salt or bytes(hashlib.sha256().digest_size), key, "sha256")
    output, block, counter = b"", b"", 0
    while len(output) < length:
        counter += 1
        block = hmac.digest(pseudorandom, block + info + bytes([counter]), "sha256")
        output += block
    return output[:length]


def _checksum(secret: bytes) -> bytes:
    return hashlib.sha256(PREFIX.encode() + secret).digest()[:CHECKSUM_BYTES]


def _refuse_weak(secret: bytes) -> None:
    if len(secret) != SECRET_BYTES:
        raise StartRefused(f"the cluster key has {len(secret) * 8} bits, not {SECRET_BYTES * 8}", REMEDY)
    counting = len({(after - before) % 256 for before, after in pairwise(secret)}) == 1
    repeated = any(secret[period:] == secret[:-period] for period in range(1, SECRET_BYTES // 2 + 1))
    if counting or repeated or len(set(secret)) < DISTINCT_BYTES_MIN:
        raise StartRefused("the cluster key follows a guessable pattern", 'create one with "meshcron key new"')
