"""Encrypts secrets and receiver credentials, so that they are never stored in plain text.

A value is encrypted ("sealed") with a data key, and the data key with the cluster key. Rotating the cluster key
therefore re-encrypts only the few data keys. Each ciphertext is bound to its name, and cannot be decrypted under
another name.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Collection, Iterable

import msgspec
from msgspec import Struct
from nacl.exceptions import CryptoError
from nacl.public import PrivateKey, PublicKey, SealedBox
from nacl.secret import Aead
from nacl.utils import random

from meshcron.errors import Conflict

LABEL = "secrets"
"""The label with which the vault's key is derived from the cluster key."""

DATA_KEY = ".key-"
"""The name prefix of data keys. They are stored in the same table as secrets, whose names never have this prefix."""

_DAMAGED = "what is stored of it is damaged"


class Locked(Conflict):
    """A secret cannot be decrypted: it is encrypted with another cluster key, or damaged. Nothing was changed."""

    def __init__(self, why: str) -> None:
        super().__init__("secrets", why)


class DataKey(Struct, frozen=True, omit_defaults=True):
    """A stored data key. `sealed` has one encrypted copy for each cluster key that may decrypt it, by vault name."""

    sealed: dict[str, str]
    closed: bool = False
    """True if a retired cluster key could decrypt this data key, so it must not encrypt new values."""


class Vault:
    """Encrypts and decrypts secrets with a key derived from the cluster key."""

    def __init__(self, key: bytes, older: Iterable[bytes] = ()) -> None:
        """`key` is 32 bytes derived from the cluster key with LABEL. `older` are retired keys, used only to decrypt."""
        self._key = key
        self._keys = {_name_of(vault_key): vault_key for vault_key in (*older, key)}
        self.name = _name_of(key)
        """An identifier of the key that reveals nothing about it."""

    def change_key(self, key: bytes) -> None:
        """Encrypt with a new key from now on. The previous keys remain available for decryption."""
        self._keys = self._keys | {_name_of(key): key}  # a new dict, because other threads read it
        self._key, self.name = key, _name_of(key)

    def new_data_key(self) -> tuple[str, str]:
        """Create a data key. Returns its name and its stored form."""
        name = DATA_KEY + random(8).hex()
        return name, _stored({self.name: self.wrapped(name, random(32))})

    def has_key_of(self, data_key: str) -> bool:
        """Whether this vault can decrypt a stored data key."""
        return not self._keys.keys().isdisjoint(_read(data_key).sealed)

    def may_seal_with(self, data_key: str) -> bool:
        """Whether a stored data key may be used to encrypt new values."""
        stored = _read(data_key)
        return self.name in stored.sealed and not stored.closed

    def without(self, name: str, data_key: str, retired: Collection[str]) -> str:
        """Return a stored data key without its copies for the vault names in `retired`. Raises Locked."""
        before = _read(data_key).sealed
        kept = {vault: sealed for vault, sealed in before.items() if vault not in retired}
        if kept == before:
            return data_key
        return _stored(kept | {self.name: self.wrapped(name, self.unwrapped(name, data_key))}, closed=True)

    def protected_for(self, name: str, data_key: str, other: Vault, *, close: bool = False) -> str:
        """Re-encrypt a data key for this vault and `other` only. Returns its stored form; raises Locked."""
        plain = self.unwrapped(name, data_key)
        sealed = {vault.name: vault.wrapped(name, plain) for vault in (self, other)}
        return _stored(sealed, closed=close or _read(data_key).closed)

    def shared_with(self, name: str, data_key: str, other: Vault) -> str:
        """Return a stored data key with an additional copy for `other`. Raises Locked."""
        return _stored(_read(data_key).sealed | {other.name: other.wrapped(name, self.unwrapped(name, data_key))})

    def wrapped(self, name: str, plain: bytes) -> str:
        """Encrypt a data key with this vault's key."""
        return _seal(self._key, name, plain)

    def seal(self, name: str, value: str, key_name: str, data_key: str) -> str:
        """Encrypt the value of a secret for storage. Raises Locked."""
        return _seal(self.unwrapped(key_name, data_key), name, value.encode())

    def open(self, name: str, sealed: str, key_name: str, data_key: str) -> str:
        """Decrypt the stored value of a secret. Raises Locked."""
        return _open(self.unwrapped(key_name, data_key), name, sealed).decode()

    def unwrapped(self, name: str, data_key: str) -> bytes:
        """Decrypt a stored data key. Raises Locked."""
        for vault, sealed in _read(data_key).sealed.items():
            if vault in self._keys:
                return _open(self._keys[vault], name, sealed)
        raise Locked("it was stored with another cluster key")


def public_key_of(secret_key: bytes) -> bytes:
    """Derive the public key from an X25519 secret key."""
    return bytes(PrivateKey(secret_key).public_key)


def seal_for(public_key: bytes, text: str) -> str:
    """Encrypt a text for the owner of an X25519 key. Raises ValueError for an invalid key."""
    try:
        return base64.b64encode(SealedBox(PublicKey(public_key)).encrypt(text.encode())).decode()
    except CryptoError:
        raise ValueError("not a valid public key") from None


def open_sealed(secret_key: bytes, sealed: str) -> str:
    """Decrypt a result of `seal_for`. Raises Locked."""
    try:
        return SealedBox(PrivateKey(secret_key)).decrypt(base64.b64decode(sealed)).decode()
    except CryptoError, ValueError:
        raise Locked("it was encrypted for another key, or is damaged") from None


def _name_of(key: bytes) -> str:
    return hashlib.sha256(key).hexdigest()[:16]


def _read(data_key: str) -> DataKey:
    return msgspec.json.decode(data_key, type=DataKey)


def _stored(sealed: dict[str, str], *, closed: bool = False) -> str:
    return msgspec.json.encode(DataKey(sealed, closed)).decode()


def encrypt(key: bytes, name: str, plain: bytes) -> bytes:
    """Encrypt and authenticate bytes with a 32-byte key and a random nonce, bound to a name."""
    return bytes(Aead(key).encrypt(plain, name.encode()))


def decrypt(key: bytes, name: str, encrypted: bytes) -> bytes:
    """Decrypt a result of `encrypt`. Raises Locked."""
    try:
        return bytes(Aead(key).decrypt(encrypted, name.encode()))
    except CryptoError, ValueError:
        raise Locked(_DAMAGED) from None


def _seal(key: bytes, name: str, plain: bytes) -> str:
    return base64.b64encode(encrypt(key, name, plain)).decode()


def _open(key: bytes, name: str, sealed: str) -> bytes:
    try:
        return decrypt(key, name, base64.b64decode(sealed))
    except ValueError:
        raise Locked(_DAMAGED) from None
