"""Loads the certificate of the API and the ping port, at the start and at each reload."""

from __future__ import annotations

import ssl
from collections.abc import Iterable
from pathlib import Path

import structlog

from meshcron.api.server import ApiServer, Tls
from meshcron.config import Config
from meshcron.errors import Diagnostic, StartRefused
from meshcron.runtime.agent_file import update_certificate
from meshcron.runtime.certificates import RELOAD, Certificate, ServedCertificates, read_certificate, server_context

KEPT = "the API keeps its previous certificate"
REMEDY = f"repair that, then run {RELOAD}. Do not restart the agent before, because it would not start"

log = structlog.get_logger("meshcron")


def load_certificate(chain: Path, key: Path | None, name: str = "tls_cert") -> tuple[ssl.SSLContext, Certificate]:
    """Load a certificate and its key. `name` is their configuration key. Raises StartRefused."""
    context = server_context(chain, key, name)
    try:
        return context, read_certificate(chain)
    except (OSError, ValueError) as error:
        raise StartRefused(f"{name} {chain}: cannot be used: {error}") from None


def fixed(context: ssl.SSLContext) -> Tls:
    """Serve one certificate at every address."""
    return lambda _: context


def reload_certificate(config: Config, servers: Iterable[ApiServer], served: ServedCertificates) -> None:
    """Serve the current content of `tls_cert` on new connections. If that fails, keep the previous certificate.

    The context is replaced, because a context keeps one certificate for each type of key. It would go on serving an RSA
    certificate that was renewed as ECDSA.
    """
    if config.tls_cert is None:
        return
    try:
        context, certificate = load_certificate(config.tls_cert, config.tls_key)
        if certificate != served.api:  # the command line accepts only the recorded certificate
            update_certificate(Path(config.data_dir), certificate)
    except (StartRefused, OSError) as error:
        log.warning(KEPT, why=str(error), remedy=REMEDY)
        served.reload_warning = Diagnostic(f"{KEPT}: {error}", REMEDY)
        return
    for server in servers:
        server.tls = fixed(context)
    served.api, served.reload_warning = certificate, Diagnostic()
