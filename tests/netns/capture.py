"""Records all frames on the switch of a test network, as a host that listens on the LAN would see them."""

from __future__ import annotations

import base64
import socket
import struct
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from tests.netns.network import Network, enter

# These are from linux/if_ether.h, linux/if_packet.h and asm/socket.h.
ETH_P_ALL, SOL_PACKET, PACKET_STATISTICS, SO_RCVBUFFORCE = 3, 263, 6, 33

BUFFER_BYTES = 256 << 20
"""The kernel keeps the frames until they are read, and uses only as much as they need."""

IPV4_ADDRESSES = slice(26, 34)
"""The source and the destination in an Ethernet frame."""


def spellings(secret: str) -> list[bytes]:
    """The secret as text, and in base64 after a prefix of any length, as in Basic authentication."""
    plain = secret.encode()
    return [plain, *(base64.b64encode(plain[skipped:])[:-4] for skipped in range(3))]


class Capture:
    """Starts recording at once."""

    def __init__(self, network: Network) -> None:
        with ThreadPoolExecutor(1, initializer=enter, initargs=(network.namespace("switch"),)) as inside:
            opened = inside.submit(socket.socket, socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL))
        self._socket = opened.result()
        self._socket.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER_BYTES)
        self._socket.setblocking(False)
        self._frames: list[bytes] = []

    def close(self) -> None:
        self._socket.close()

    def hops_with(self, secret: str) -> set[tuple[str, ...]]:
        """The source and the destination of each frame so far that shows this secret."""
        with suppress(BlockingIOError):
            while True:
                self._frames.append(self._socket.recv(1 << 17))
        _, dropped = struct.unpack("II", self._socket.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8))
        assert dropped == 0
        wanted = spellings(secret)
        found = {frame[IPV4_ADDRESSES] for frame in self._frames if any(one in frame for one in wanted)}
        return {(socket.inet_ntoa(addresses[:4]), socket.inet_ntoa(addresses[4:])) for addresses in found}
