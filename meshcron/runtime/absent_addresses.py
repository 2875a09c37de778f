"""Reports the configured listen addresses that this machine does not have. They may appear later, or be mistyped."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

lazy import structlog

from meshcron import systemd
from meshcron.config import EVERYWHERE, Config
from meshcron.errors import Diagnostic
from meshcron.listening import is_absent
lazy from meshcron.runtime.tasks import next_check

CHECK_SECONDS = 1.0
"""How often the addresses are checked. With the default addresses, a check makes no system call."""


def absent_address(key: str, host: str) -> Diagnostic:
    """The warning about the address of a configuration key."""
    message = f"waiting for the address {host} ({key}), which this machine does not have"
    return Diagnostic(message, f'start its network or VPN, or correct it with "meshcron config set {key}"')


def absent_addresses(config: Config) -> dict[str, Diagnostic]:
    """A warning for each configuration key whose address is absent."""
    hosts = {"bind": config.bind} | {key: address.host for key, address in config.listeners.items()}
    return {
        key: absent_address(key, host)
        for key, host in hosts.items()
        if host not in {*EVERYWHERE, "127.0.0.1"} and is_absent(host)
    }


async def watch_addresses(config: Callable[[], Config], changed: Callable[[], None]) -> None:
    """Report each address that disappears or appears to the log and to systemd, and call `changed`."""
    log = structlog.get_logger("meshcron")  # here, because `doctor` imports this module and logs nothing
    reported: dict[str, Diagnostic] = {}
    while True:
        if (absent := absent_addresses(config())) != reported:
            for key in sorted(absent.keys() - reported.keys()):
                log.warning(str(absent[key]))
            for key in sorted(reported.keys() - absent.keys()):
                log.info("no longer waiting for the address", key=key)
            with suppress(OSError):
                systemd.notify_status("; ".join(warning.message for warning in absent.values()))
            changed()
            reported = absent
        await next_check(CHECK_SECONDS)
