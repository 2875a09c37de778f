"""The listener `share_http`: a second port for the web UI, which a reload opens, changes and closes."""

from __future__ import annotations

import ssl
import subprocess
from collections.abc import Iterable
from ipaddress import ip_address
from pathlib import Path

from msgspec.structs import replace

from meshcron.api.application import Api
from meshcron.api.server import ApiServer, close_server, listen, serve_on
from meshcron.config import EVERYWHERE, Config
from meshcron.daemon.api_tls import load_certificate
from meshcron.domain.constants import SECOND_US
from meshcron.errors import StartRefused
from meshcron.net.throttled_log import ThrottledLog
from meshcron.runtime.certificates import Certificate, ServedCertificates
from meshcron.runtime.credentials import write_private
from meshcron.runtime.driver import monotonic_seconds, wall_clock_us
from meshcron.runtime.tasks import Tasks
from meshcron.text.values import Address

CERTIFICATE_FILE = "share.pem"
"""The self-signed certificate and its private key, in the data directory."""

GENERATED = "the certificate"
"""Its name in errors, instead of a configuration key."""

CERTIFICATE_DAYS = 825
"""Apple's devices reject a certificate that is valid for longer."""

RENEW_SECONDS = (CERTIFICATE_DAYS - 60) * 86_400
"""The age at which a start or a reload replaces the certificate."""

OPENSSL_SECONDS = 5.0
"""How long openssl may block the event loop. It needs about 20 ms for an elliptic-curve key."""


class SharedPage:
    """Keeps the listener as the configuration describes it."""

    def __init__(self, app: Api, own_host: str, connections_max: int, served: ServedCertificates) -> None:
        """`own_host` is the address at which other machines reach this one."""
        self._app = app
        self._served = served
        self._own_host = own_host
        self._connections_max = connections_max
        self._server: ApiServer | None = None
        self._address: Address | None = None
        """The configured address of `_server`."""
        self._shown: dict[str, str] = {}
        """The `url` and `sha256` of `_server`."""
        self._tasks = Tasks()
        self._is_closed = False

    def apply(self, config: Config) -> dict[str, str]:
        """Open, change or close the listener. Returns its `url` and the `sha256` of its certificate, or nothing if it
        is closed. Raises StartRefused, and then leaves it closed.

        If only a new certificate fails, the listener keeps the previous one, and `error` is the reason.
        """
        address = config.share_http
        if address is None or self._is_closed:
            self._stop()
            return {}
        host = self._host(config, address)
        has_tls = config.share_tls == "on"
        try:
            context, certificate = _certificate(config, {host, self._own_host}) if has_tls else (None, None)
        except StartRefused as error:
            if self._server is not None and self._address == address and self._shown["sha256"]:
                return self._shown | {"error": str(error)}
            self._stop()
            raise
        sha256 = certificate.sha256 if certificate else ""
        if self._server is None or (self._address, self._shown["sha256"]) != (address, sha256):
            self._stop()
            sockets, warn = (
                listen(address, "meshcron ui --share --listen ADDR:PORT"),
                ThrottledLog(monotonic_seconds).warn,
            )
            self._server = serve_on(self._app, sockets, context, connections_max=self._connections_max, warn=warn)
            self._address = address
        self._served.page = certificate
        place = Address(host, self._server.port)
        self._shown = {"url": f"{'https' if context else 'http'}://{place}", "sha256": sha256}
        return self._shown

    async def aclose(self) -> None:
        """Close the listener and its connections for good."""
        self._is_closed = True
        server, self._server = self._server, None
        if server is not None:
            await close_server(server)
        await self._tasks.close()

    def _host(self, config: Config, address: Address) -> str:
        """The host for links. A user's certificate is for a name, but not every phone resolves NAME.local."""
        if config.api_names and (config.share_cert or config.tls_cert):
            return config.api_names[0]
        return self._own_host if address.host in EVERYWHERE else address.host

    def _stop(self) -> None:
        self._served.page = None
        if self._server is not None:
            self._server.stop()
            self._tasks.start("close the shared page", self._server.close_all_connections())
            self._server = None


def _certificate(config: Config, hosts: Iterable[str]) -> tuple[ssl.SSLContext, Certificate]:
    """Load the listener's certificate. Raises StartRefused.

    A new certificate names `hosts`. An existing one stays even if it does not, because browsers have accepted it.
    """
    if config.share_cert:
        return load_certificate(config.share_cert, config.share_key, "share_cert")
    if config.tls_cert:
        return load_certificate(config.tls_cert, config.tls_key)
    chain = Path(config.data_dir) / CERTIFICATE_FILE
    try:
        if _needs_renewal(chain):
            write_private(chain, _self_signed(config.name, hosts))
    except OSError as error:
        raise StartRefused(f"{GENERATED} {chain}: cannot be used: {error}") from None
    context, certificate = load_certificate(chain, None, GENERATED)
    return context, replace(certificate, is_generated=True)


def _needs_renewal(chain: Path) -> bool:
    """Whether the self-signed certificate is missing or old. Raises OSError and StartRefused."""
    if not chain.exists() or wall_clock_us() / SECOND_US - chain.stat().st_mtime > RENEW_SECONDS:
        return True
    _, certificate = load_certificate(chain, None, GENERATED)  # a copied file is younger than its certificate
    return bool(certificate.expiry_warning(wall_clock_us()))


def _alternative_name(host: str) -> str:
    """A host as a certificate names it."""
    try:
        return f"IP:{ip_address(host.partition('%')[0])}"
    except ValueError:
        return f"DNS:{host}"


def _self_signed(name: str, hosts: Iterable[str]) -> str:
    """A new private key and its certificate, as PEM. Raises StartRefused."""
    label = "".join(
        character
        for character in name.partition(".")[0]
        if character.isascii() and (character.isalnum() or character == "-")
    )[:50]
    label = label or "meshcron"
    names = ",".join(sorted({f"DNS:{label}", f"DNS:{label}.local", *map(_alternative_name, hosts)}))
    command = [
        *("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"),
        *("-keyout", "-", "-days", str(CERTIFICATE_DAYS), "-subj", f"/O=meshcron/CN={label}"),
        *("-addext", f"subjectAltName={names}", "-addext", "extendedKeyUsage=serverAuth"),
        *("-addext", "basicConstraints=critical,CA:FALSE", "-config", "/dev/stdin"),
    ]
    settings = "[req]\ndistinguished_name=names\n[names]\n"  # the system's would make it a certificate authority
    try:
        done = subprocess.run(
            command, input=settings, capture_output=True, text=True, timeout=OPENSSL_SECONDS, check=True
        )
    except (OSError, subprocess.SubprocessError) as error:
        why = error.stderr.strip() if isinstance(error, subprocess.CalledProcessError) else error
        remedy = "install openssl, or set share_cert and share_key"
        raise StartRefused(f"openssl could not create a certificate: {why}; {remedy}") from None
    return done.stdout
