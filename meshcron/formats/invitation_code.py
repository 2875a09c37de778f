"""The invitation code: the text that a user copies to a new machine.

After the prefix come, in base32: the public key of the join port, a random secret, a hash of the cluster id, the
addresses, and a checksum. An address is a port, a length and the host. The lengths 0 and 1 mean a packed IPv4 and IPv6
address; any other value is the length of a host name plus 2.
"""

from __future__ import annotations

import base64
import hashlib
import struct
from contextlib import suppress
from ipaddress import ip_address

from msgspec import Struct

from meshcron.errors import InvalidRequest

PREFIX = "mi1-"
COMMAND = "meshcron install --invite"
"""What `meshcron invite` prints before the code, except on a terminal. The whole line is accepted as a code, too."""

GATE_KEY_BYTES = 32
SECRET_BYTES = 16
CLUSTER_TAG_BYTES = 4
CHECKSUM_BYTES = 4

_HEAD = struct.Struct(f">{GATE_KEY_BYTES}s{SECRET_BYTES}s{CLUSTER_TAG_BYTES}s")
_ADDRESS = struct.Struct(">HB")
_PACKED_BYTES = (4, 16)

REMEDY = 'copy the whole code again, or run "meshcron invite" in the cluster for a new one'


class InvitationCode(Struct, frozen=True, kw_only=True):
    """A parsed invitation code. `repr` omits the secret."""

    gate_key: bytes
    """The public key of the cluster's join ports. The joining machine uses it to authenticate the cluster."""
    secret: bytes
    cluster_tag: bytes
    """A hash of the cluster id, by which a machine detects that it is already a member."""
    gates: tuple[tuple[str, int], ...]

    @property
    def text(self) -> str:
        body = self._body()
        return PREFIX + base64.b32encode(body + _checksum(body)).decode().rstrip("=").lower()

    @property
    def credential(self) -> bytes:
        """The secret X25519 key used to connect to the join port. It hashes the whole code, so an altered code is
        rejected."""
        return hashlib.sha256(b"meshcron invitation credential" + self._body()).digest()

    def is_for(self, cluster: str) -> bool:
        """Whether the code was issued by the cluster with this id."""
        return bool(cluster) and cluster_tag(cluster) == self.cluster_tag

    def _body(self) -> bytes:
        head = _HEAD.pack(self.gate_key, self.secret, self.cluster_tag)
        return head + b"".join(_packed(host, port) for host, port in self.gates)

    def __repr__(self) -> str:
        return f"InvitationCode(gates={self.gates})"


def cluster_tag(cluster: str) -> bytes:
    """Return the truncated hash of a cluster id that invitation codes contain."""
    return hashlib.sha256(cluster.encode()).digest()[:CLUSTER_TAG_BYTES]


def parse_code(text: str) -> InvitationCode:
    """Parse an invitation code, ignoring case and white space. Raises InvalidRequest, whose message never quotes the
    code."""
    letters = "".join(text.split()).lower().removeprefix("".join(COMMAND.split()))
    if not letters:
        raise InvalidRequest("invitation", "is empty", REMEDY)
    if not letters.startswith(PREFIX):
        raise InvalidRequest("invitation", f'does not begin with "{PREFIX}"', REMEDY)
    with suppress(ValueError, struct.error):
        code = _unpacked(letters.removeprefix(PREFIX))
        if code.gates and code.text == letters:  # verifies the checksum and the padding bits of the last character
            return code
    raise InvalidRequest("invitation", "is mistyped or incomplete", REMEDY)


def _unpacked(letters: str) -> InvitationCode:
    body = base64.b32decode(letters + "=" * (-len(letters) % 8), casefold=True)[:-CHECKSUM_BYTES]
    gate_key, secret, tag = _HEAD.unpack_from(body)
    rest, gates = body[_HEAD.size :], []
    while rest:
        port, kind = _ADDRESS.unpack_from(rest)
        is_packed = kind < len(_PACKED_BYTES)
        end = _ADDRESS.size + (_PACKED_BYTES[kind] if is_packed else kind - len(_PACKED_BYTES))
        host, rest = rest[_ADDRESS.size : end], rest[end:]
        gates.append((str(ip_address(host)) if is_packed else host.decode(), port))
    return InvitationCode(gate_key=gate_key, secret=secret, cluster_tag=tag, gates=tuple(gates))


def _packed(host: str, port: int) -> bytes:
    try:
        packed = ip_address(host).packed
    except ValueError:
        return _ADDRESS.pack(port, len(host.encode()) + len(_PACKED_BYTES)) + host.encode()
    return _ADDRESS.pack(port, _PACKED_BYTES.index(len(packed))) + packed


def _checksum(body: bytes) -> bytes:
    return hashlib.sha256(PREFIX.encode() + body).digest()[:CHECKSUM_BYTES]
