"""The ports that an invited machine must reach, in the words that `invite` and the errors of `join` share."""

from __future__ import annotations

from collections.abc import Iterable

from meshcron.domain.constants import GATE_PORT
from meshcron.domain.diagnosis import tcp_ports

DEFAULT_PORTS = range(GATE_PORT, GATE_PORT + 3)
"""The defaults of the three ports are consecutive."""


def three_ports(gates: Iterable[tuple[str, int]]) -> str:
    """Describe the ports of the agents at these addresses. An invitation contains only their join ports."""
    join_ports = sorted({port for _, port in gates})
    if join_ports == [GATE_PORT]:
        return f"three ports (by default, {tcp_ports(DEFAULT_PORTS)})"
    return f"three ports ({tcp_ports(join_ports)} for joining, and the configured mesh_port and pub_port)"
