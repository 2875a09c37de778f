"""A self-signed certificate for the TLS servers of tests."""

from __future__ import annotations

import subprocess
from datetime import datetime
from pathlib import Path


def certificate(directory: Path, name: str = "DNS:web1.lan") -> tuple[Path, Path]:
    """Create a self-signed certificate for one name. Returns the certificate and its key."""
    key, cert = directory / "key.pem", directory / "cert.pem"
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=web1.lan"
    names = ["-addext", f"subjectAltName={name}", "-keyout", str(key), "-out", str(cert)]
    subprocess.run([*command.split(), *names], check=True, capture_output=True)
    return cert, key


def dated_certificate(directory: Path, start: datetime, end: datetime, *, is_rsa: bool = False) -> tuple[Path, Path]:
    """Write a self-signed certificate with this validity, and its key. Only `openssl ca` can set both times."""
    (directory / "index").write_text("")
    (directory / "ca.conf").write_text("[own]\ndatabase=index\nserial=serial\npolicy=any\n[any]\ncommonName=supplied\n")
    key_type = "rsa:2048" if is_rsa else "ec -pkeyopt ec_paramgen_curve:prime256v1"
    request = f"req -newkey {key_type} -nodes -keyout dated.key -out request -subj /CN=localhost"
    sign = (
        "ca -batch -config ca.conf -name own -selfsign -rand_serial -md sha256 -notext -outdir . -keyfile dated.key "
        f"-in request -out dated.pem -startdate {start:%Y%m%d%H%M%SZ} -enddate {end:%Y%m%d%H%M%SZ}"
    )
    for arguments in (request, sign):
        subprocess.run(["openssl", *arguments.split()], cwd=directory, check=True, capture_output=True)
    return directory / "dated.pem", directory / "dated.key"
