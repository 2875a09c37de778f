"""Connections and bytes from hosts that are not members."""

from __future__ import annotations

import asyncio
import random
import socket
import struct
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from meshcron.formats.ledger_messages import TakeOver
from tests.integration.net.net_stage import HOST, Station, until
from tests.stalls import Stalls

CUT_SECONDS = 20.0
"""A handshake may take 2 s; ten times that for ten thousand."""


@asynccontextmanager
async def calling(port: int, count: int) -> AsyncIterator[asyncio.StreamReader]:
    """Half-open connections, as CALLERS: yields what that says."""
    words = ("-c", CALLERS, HOST, str(port), str(count))
    callers = await asyncio.create_subprocess_exec(sys.executable, *words, stdout=asyncio.subprocess.PIPE)
    assert callers.stdout is not None
    try:
        yield callers.stdout
    finally:
        with suppress(ProcessLookupError):
            callers.kill()
        await callers.wait()


@asynccontextmanager
async def busy(a: Station, b: Station, stalls: Stalls, seconds: float = 2.0) -> AsyncIterator[list[float]]:
    """Two members that talk while something else happens. Each message has `seconds`. Yields their times."""
    took: list[float] = []
    end = asyncio.Event()

    async def talk() -> None:
        while not end.is_set():
            b.heard.clear()
            if a.transport.send(b.node_id, TakeOver(1)):
                with stalls.at_most(seconds, "a message"):
                    took.append(await until(lambda: b.heard))
            await asyncio.sleep(0.001)

    talking = asyncio.create_task(talk())
    yield took
    end.set()
    await talking


def noises(chance: random.Random) -> list[bytes]:
    """What a scanner, a browser, a fuzzer and a liar say first."""
    greeting = b"\xff" + bytes(8) + b"\x7f\x03\x00" + b"CURVE".ljust(20, b"\0") + bytes(32)
    return [
        b"",
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + chance.randbytes(200),
        chance.randbytes(chance.randrange(1, 2000)),
        b"\x01\x00",
        b"\xff" + struct.pack(">Q", 2**63) + b"\x7f",
        greeting,
        greeting + chance.randbytes(500),
        greeting + b"\x04\xc8\x05HELLO\x01\x00" + chance.randbytes(192),
        greeting + b"\x06" + struct.pack(">Q", 2**40) + chance.randbytes(100),
        greeting.replace(b"CURVE", b"NULL\0") + b"\x04\x19\x05READY\x0bSocket-Type\x00\x00\x00\x06DEALER",
        bytes(5000),
    ]


CALLERS = """
import select, socket, sys, time
host, port, count = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
waiting, callers, began = select.epoll(), {}, time.monotonic()
for _ in range(count):
    caller = socket.create_connection((host, port), timeout=5)
    caller.setblocking(False)
    callers[caller.fileno()] = caller
    waiting.register(caller, select.EPOLLIN)
print(time.monotonic() - began, flush=True)
while callers:
    for number, _ in waiting.poll():
        try:
            said = callers[number].recv(65536)
        except ConnectionError:
            said = b""
        if not said:
            callers.pop(number).close()
print(time.monotonic() - began, flush=True)
"""
"""Connections that say nothing, in a process of their own: it tells when all are open, and when the other side has hung
up on all."""


def closed(caller: socket.socket) -> bool:
    """The other side has hung up; what it said before does not matter."""
    try:
        return caller.recv(65536) == b""
    except BlockingIOError:
        return False
    except ConnectionError:
        return True
