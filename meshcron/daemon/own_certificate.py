"""The certificate that an agent makes for itself, for every listener that has none in the configuration.

Clients trust the agent's CA instead of the certificate. OpenSSL trusts a self-signed certificate only byte for byte, so
that trust would end at each renewal, and with each new address.
"""

from __future__ import annotations

import base64
import re
import ssl
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path

import structlog

from meshcron.daemon.api_tls import load_certificate
from meshcron.domain.constants import DAY_US, SECOND_US
from meshcron.errors import Diagnostic, StartRefused
from meshcron.files import CA_FILE, CA_KEY_FILE, TLS_FILE, exists
from meshcron.net.interfaces import local_addresses
from meshcron.runtime.certificates import RELOAD, Certificate, ServedCertificates, read_certificate
from meshcron.runtime.credentials import write_private
from meshcron.text.values import is_loopback

LIFETIME_US = 820 * DAY_US
"""Apple's devices reject a certificate that is valid for more than 825 days."""

BACKDATE_US = 2 * DAY_US
"""A new certificate is also valid for a client whose clock is behind."""

RENEW_US = 60 * DAY_US
"""How long before it expires a certificate is renewed."""

RETRY_US = 60 * SECOND_US
"""After a failure, such as a full disk, connections do not cause another attempt for this long."""

ADDRESSES_KEPT = 16
"""How many of the addresses that clients have used stay in a new certificate. `local_addresses` omits some, such as
link-local ones, and clients of two of those would otherwise replace the certificate in turn."""

DNS_NAME, IP_ADDRESS = 0x82, 0x87
"""The DER tags of a GeneralName."""

_HOST_NAME = re.compile(rb"[a-z0-9_-]+(\.[a-z0-9_-]+)*")

log = structlog.get_logger("meshcron")


class OwnCertificate:
    """Keeps the certificate valid for the agent's names, and for each address at which a client connects."""

    def __init__(
        self, data_dir: Path, hosts: Iterable[str], served: ServedCertificates, wall_clock_us: Callable[[], int]
    ) -> None:
        self._data_dir = data_dir
        self._hosts = frozenset(hosts)
        self._used: deque[str] = deque(maxlen=ADDRESSES_KEPT)
        self._served = served
        self._wall_clock_us = wall_clock_us
        self._loaded: tuple[ssl.SSLContext, Certificate] | None = None
        self._failed_us: int | None = None

    def context(self, address: str = "") -> ssl.SSLContext | None:
        """The context for a connection to a local address. None if there is no certificate; a warning says why."""
        if not self._is_valid_for(address):
            now_us = self._wall_clock_us()
            if self._failed_us is None or abs(now_us - self._failed_us) > RETRY_US:
                self.reload(address)
        return self._loaded[0] if self._loaded else None

    def reload(self, address: str = "") -> None:
        """Like `load`, but a failure becomes a warning. The previous certificate, if any, stays in use."""
        try:
            self.load(address)
        except StartRefused as error:
            effect = "clients may reject its certificate" if self._loaded else "other machines cannot use its API"
            self._failed_us = self._wall_clock_us()
            self._served.own_warning = Diagnostic(f"{effect}, because {error.cause}", error.remedy)
            log.warning(str(self._served.own_warning))

    def load(self, address: str = "") -> Certificate:
        """Read the certificate, and replace it unless it is valid. Raises StartRefused."""
        file = self._data_dir / TLS_FILE
        try:
            with suppress(StartRefused):  # missing or damaged
                self._loaded = load_certificate(file, None)
            if not (self._is_valid_for(address) and self._has_its_ca()):
                self._issue(address)
                self._loaded = load_certificate(file, None)
        except (OSError, ImportError) as error:
            why = f"the agent cannot create its certificate: {error}"
            raise StartRefused(why, f"repair that, then run {RELOAD}") from None
        assert self._loaded is not None
        self._failed_us, self._served.own_warning = None, Diagnostic()
        return self._loaded[1]

    def _is_valid_for(self, address: str) -> bool:
        if self._loaded is None or (validity := self._loaded[1].validity_wall_us) is None:
            return False
        has_names = all(name in self._loaded[1].der for name in self._names(address))
        return has_names and validity[0] <= self._wall_clock_us() < validity[1] - RENEW_US

    def _names(self, address: str) -> set[bytes]:
        """Any local user could connect to ever new loopback addresses, so these do not count."""
        return _general_names(self._hosts if is_loopback(address) else {*self._hosts, address})

    def _has_its_ca(self) -> bool:
        """Whether the files belong together. An administrator deletes the CA's key to get a new CA."""
        try:
            key_hash = base64.b64decode(read_certificate(self._data_dir / CA_FILE).key_pin.removeprefix("sha256//"))
            names_ca = key_hash[:16] in read_certificate(self._data_dir / TLS_FILE).der
        except OSError, ValueError:
            return False
        return names_ca and exists(self._data_dir / CA_KEY_FILE)

    def _issue(self, address: str) -> None:
        """Write a new certificate, with the keys of the previous one. Raises OSError, ImportError and StartRefused."""
        from meshcron.runtime import x509  # noqa: PLC0415 - slow to import

        ca_file, file = self._data_dir / CA_KEY_FILE, self._data_dir / TLS_FILE
        if not exists(ca_file):
            file.unlink(missing_ok=True)
            write_private(ca_file, x509.new_key())
        ca_key = ca_file.read_text(errors="replace")
        try:
            write_private(self._data_dir / CA_FILE, x509.ca_certificate(ca_key))
        except ValueError:
            remedy = f"restore it, or delete it and let the clients trust the new CA; then run {RELOAD}"
            raise StartRefused(f"{ca_file} is damaged", remedy) from None

        start_us = self._wall_clock_us() - BACKDATE_US
        validity = (start_us // SECOND_US, (start_us + LIFETIME_US) // SECOND_US)
        names = self._names(address) | _general_names({*local_addresses(), *self._used})
        try:
            key = file.read_text().partition(ssl.PEM_HEADER)[0]
            certificate = x509.server_certificate(ca_key, key, names, validity)
        except FileNotFoundError, ValueError:
            key = x509.new_key()
            certificate = x509.server_certificate(ca_key, key, names, validity)
        write_private(file, key + certificate)
        if not is_loopback(address):
            self._used.append(address)


def _general_names(hosts: Iterable[str]) -> set[bytes]:
    """Hosts as a certificate names them. A machine's name that cannot be part of a URL is left out."""
    names = set()
    for host in hosts:
        try:
            address = ip_address(host.partition("%")[0])
            tag, value = IP_ADDRESS, (getattr(address, "ipv4_mapped", None) or address).packed
        except ValueError:
            tag, value = DNS_NAME, _ascii_name(host)
        if value:
            names.add(bytes([tag, *([0x81] if len(value) > 0x7F else []), len(value)]) + value)
    return names


def _ascii_name(host: str) -> bytes:
    try:
        name = host.rstrip(".").lower().encode("idna")
    except UnicodeError:
        return b""
    return name if _HOST_NAME.fullmatch(name) and len(name) <= 0xFF else b""
