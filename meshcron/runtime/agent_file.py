"""Writes `agent.json` in the data directory, which tells local programs how to reach the running agent."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from pathlib import Path

from meshcron.files import AGENT_FILE
from meshcron.formats.messages import Endpoint
from meshcron.net.keys import VARIABLE, FoundKey
from meshcron.runtime.certificates import Certificate
from meshcron.runtime.credentials import prepare_private


def prepare(
    data_dir: Path,
    name: str,
    node_id: str,
    url: str,
    endpoint: Endpoint,
    key: FoundKey,
    certificate: Certificate | None = None,
    api_names: Collection[str] = (),
    *,
    config: Mapping[str, object] | None = None,
) -> Callable[[], None]:
    """Write `agent.json` under a temporary name, and return a function that renames it into place.

    The rename needs no more disk space. Both steps raise OSError. `url`, `certificate` and `api_names` describe the
    agent's API. Only the fingerprint and the source of `key` are written. `config` is the result of `Reload.report`.
    """
    record: dict[str, object] = {
        "pid": os.getpid(),
        "name": name,
        "node_id": node_id,
        "url": url,
        "gate_port": endpoint.gate_port,
        "mesh_port": endpoint.mesh_port,
        "pub_port": endpoint.pub_port,
        **_key_fields(key),
    }
    if api_names:
        record |= {"api_names": sorted(api_names)}
    if certificate is not None:
        record |= _certificate_fields(certificate)
    if config is not None:
        record |= {"config": config}
    return prepare_private(data_dir / AGENT_FILE, _text(record))


def update_config(data_dir: Path, config: Mapping[str, object]) -> None:
    """Update the configuration in `agent.json`, if this process has already written the file. Raises OSError."""
    _update(data_dir, {"config": config})


def update_certificate(data_dir: Path, certificate: Certificate) -> None:
    """Record a renewed certificate in `agent.json`, if this process has already written the file. Raises OSError."""
    _update(data_dir, _certificate_fields(certificate))


def _certificate_fields(certificate: Certificate) -> dict[str, str]:
    """The command line recognizes the agent by the first field, and `scripts/api` by the second."""
    return {"tls_sha256": certificate.sha256, "tls_key_pin": certificate.key_pin}


def _update(data_dir: Path, fields: Mapping[str, object]) -> None:
    with suppress(FileNotFoundError, ValueError):
        record = json.loads((data_dir / AGENT_FILE).read_bytes())
        if isinstance(record, dict) and record.get("pid") == os.getpid():
            prepare_private(data_dir / AGENT_FILE, _text(record | dict(fields)))()


def _text(record: Mapping[str, object]) -> str:
    return json.dumps(record, indent=2, default=str) + "\n"


def update_key(data_dir: Path, key: FoundKey) -> None:
    """Record a new cluster key's fingerprint in `agent.json`, if this process has already written the file.

    Raises OSError.
    """
    _update(data_dir, _key_fields(key))


def _key_fields(key: FoundKey) -> dict[str, str]:
    source = key.outdated or key.source
    return {
        "fingerprint": key.key.fingerprint,
        "key_from": source if source == VARIABLE else str(Path(source).absolute()),
    }


def withdraw(data_dir: Path) -> None:
    """Delete `agent.json`. Raises OSError."""
    (data_dir / AGENT_FILE).unlink(missing_ok=True)
