"""Builds the X.509 certificates (RFC 5280) of an agent: that of its CA, and the one that it serves.

Import this module only to make a certificate, because the library takes 0.1 s and 8 MB. Unlike `cryptography`, the
library builds without Rust on 32-bit systems.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from ssl import DER_cert_to_PEM_cert
from typing import Any

from Cryptodome.Hash import SHA256
from Cryptodome.PublicKey import ECC
from Cryptodome.Signature import DSS
from Cryptodome.Util.asn1 import (
    DerBitString,
    DerBoolean,
    DerInteger,
    DerObject,
    DerObjectId,
    DerOctetString,
    DerSequence,
    DerSetOf,
)

from meshcron.domain.moments import moment_of

ECDSA_WITH_SHA256 = "1.2.840.10045.4.3.2"
COMMON_NAME = "2.5.4.3"
SUBJECT_KEY_ID = "2.5.29.14"
KEY_USAGE = "2.5.29.15"
ALTERNATIVE_NAMES = "2.5.29.17"
BASIC_CONSTRAINTS = "2.5.29.19"
AUTHORITY_KEY_ID = "2.5.29.35"
EXTENDED_KEY_USAGE = "2.5.29.37"
SERVER_AUTHENTICATION = "1.3.6.1.5.5.7.3.1"

SIGNS_HANDSHAKES = bytes.fromhex("03020780")
SIGNS_CERTIFICATES = bytes.fromhex("03020204")
"""Values of KEY_USAGE: the bits digitalSignature and keyCertSign. `DerBitString` cannot end inside a byte."""

UTF8_STRING, UTC_TIME, GENERALIZED_TIME = 12, 23, 24
"""ASN.1 tags."""

VERSION_3 = 2
ID_BYTES = 16
"""The length of a serial number and of a key's ID."""

CA_VALIDITY = (0, 253_402_300_799)
"""From 1970 to the end of 9999, which means that it never expires. So the CA does not depend on the clock."""


def new_key() -> str:
    """A private key as PEM. Every TLS client supports the curve P-256."""
    return ECC.generate(curve="P-256").export_key(format="PEM") + "\n"


def ca_certificate(ca_key: str) -> str:
    """The certificate of a CA, as PEM. A key always gives the same one. Raises ValueError for an invalid key."""
    ca = _private_key(ca_key)
    extensions = [
        _extension(BASIC_CONSTRAINTS, _sequence(DerBoolean(True), 0), is_critical=True),
        _extension(KEY_USAGE, SIGNS_CERTIFICATES, is_critical=True),
    ]
    return _certificate(ca, ca, CA_VALIDITY, extensions)


def server_certificate(ca_key: str, key: str, names: Iterable[bytes], validity: tuple[int, int]) -> str:
    """The certificate for `key`, as PEM. `names` are DER GeneralNames, and `validity` is in Unix seconds.

    Raises ValueError for an invalid key.
    """
    ca = _private_key(ca_key)
    extensions = [
        _extension(BASIC_CONSTRAINTS, _sequence(), is_critical=True),
        _extension(KEY_USAGE, SIGNS_HANDSHAKES, is_critical=True),
        _extension(AUTHORITY_KEY_ID, _sequence(DerOctetString(_key_id(ca), implicit=0))),
        _extension(ALTERNATIVE_NAMES, _sequence(*sorted(names))),
    ]
    return _certificate(ca, _private_key(key), validity, extensions)


def _certificate(ca: ECC.EccKey, key: ECC.EccKey, validity: tuple[int, int], extensions: list[bytes]) -> str:
    common = [
        _extension(EXTENDED_KEY_USAGE, _sequence(DerObjectId(SERVER_AUTHENTICATION))),
        _extension(SUBJECT_KEY_ID, DerOctetString(_key_id(key)).encode()),
    ]
    algorithm = _sequence(DerObjectId(ECDSA_WITH_SHA256))
    content = [
        _name("CA", ca),
        _sequence(*map(_time, validity)),
        _name("CA" if key is ca else "agent", key),
        _public_key(key),
        _sequence(*extensions, *common, explicit=3),
    ]
    serial = int.from_bytes(hashlib.sha256(b"".join(content)).digest()[:ID_BYTES])
    signed = _sequence(DerInteger(VERSION_3, explicit=0), serial, algorithm, *content)
    signature = DSS.new(ca, "deterministic-rfc6979", "der").sign(SHA256.new(signed))
    return DER_cert_to_PEM_cert(_sequence(signed, algorithm, DerBitString(signature)))


def _private_key(text: str) -> ECC.EccKey:
    key = ECC.import_key(text)
    if not key.has_private():
        raise ValueError("not a private key")
    return key


def _public_key(key: ECC.EccKey) -> bytes:
    return key.public_key().export_key(format="DER")


def _key_id(key: ECC.EccKey) -> bytes:
    return hashlib.sha256(_public_key(key)).digest()[:ID_BYTES]


def _name(role: str, key: ECC.EccKey) -> bytes:
    """The key's ID makes the name unique, so that one file can hold the CAs of several agents."""
    text = DerObject(UTF8_STRING, f"meshcron {role} {_key_id(key).hex()}".encode())
    return _sequence(DerSetOf({_sequence(DerObjectId(COMMON_NAME), text)}))


def _time(unix_seconds: int) -> bytes:
    moment = moment_of(unix_seconds)
    tag, year = (UTC_TIME, "%y") if moment.year < 2050 else (GENERALIZED_TIME, "%Y")
    return DerObject(tag, moment.strftime(f"{year}%m%d%H%M%SZ").encode()).encode()


def _extension(object_id: str, value: bytes, *, is_critical: bool = False) -> bytes:
    critical = [DerBoolean(True)] if is_critical else []
    return _sequence(DerObjectId(object_id), *critical, DerOctetString(value))


def _sequence(*members: Any, **tagging: Any) -> bytes:
    """Encode DER objects, integers and members that are already encoded. The library's types omit the last."""
    return DerSequence(list(members), **tagging).encode()
