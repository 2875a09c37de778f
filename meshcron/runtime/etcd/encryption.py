"""Encrypts the values in etcd, so that access to etcd neither reveals nor changes a job.

The key `format` is the only one in plain text. It holds the number of the layout, and the data keys, each encrypted
with the cluster key (vault.py). Every other value is the id of a data key, followed by the compressed and encrypted
content. The ciphertext is bound to the name of its key below the prefix, so it is not valid under another name.
"""

from __future__ import annotations

import zlib

import msgspec
from msgspec import Struct

from meshcron.runtime.etcd.errors import Damaged, ForeignPrefix, NewerLayout, WrongKey
from meshcron.vault import DATA_KEY, DataKey, Locked, Vault, decrypt, encrypt

FORMAT = "format"

LAYOUT = 1
"""The version of the key names and of the encoding of the values. An agent rejects a higher number."""

ID_BYTES = 8
"""The size of a data key's id, which is the hexadecimal part of its name."""

COMPRESSION_LEVEL = 1
"""zlib's fastest level, because each commit waits for it."""


class _Layout(Struct):
    """The part of the key `format` that every future layout must keep."""

    meshcron_layout: int


class _Format(_Layout):
    data_keys: dict[str, str]
    """The stored form of each data key, by name."""
    current: str
    """The name of the data key that encrypts new values."""


class Cipher:
    """Encrypts and decrypts with the data keys in one value of the key `format`, which is `stored`."""

    def __init__(self, vault: Vault, prefix: str, stored: bytes) -> None:
        """Raises ForeignPrefix, NewerLayout, WrongKey, Damaged."""
        self._vault = vault
        self._prefix = prefix
        self.stored = stored
        self._format = _parse(prefix, stored)
        self._unwrapped: dict[str, bytes] = {}
        self._data_key(self._format.current)

    @classmethod
    def new(cls, vault: Vault, prefix: str) -> Cipher:
        """Create the first data key for an empty prefix."""
        return cls(vault, prefix, _with_new_key(vault, {}))

    def encrypt(self, name: str, plain: bytes) -> bytes:
        current = self._format.current
        encrypted = encrypt(self._data_key(current), name, zlib.compress(plain, COMPRESSION_LEVEL))
        return bytes.fromhex(current.removeprefix(DATA_KEY)) + encrypted

    def decrypt(self, name: str, value: bytes) -> bytes:
        """Raises Damaged, WrongKey."""
        key_name = DATA_KEY + value[:ID_BYTES].hex()
        if key_name not in self._format.data_keys:
            raise Damaged(self._prefix, name)
        try:
            return zlib.decompress(decrypt(self._data_key(key_name), name, value[ID_BYTES:]))
        except Locked, zlib.error:
            raise Damaged(self._prefix, name) from None

    def shared_with(self, other: Vault) -> bytes:
        """Return a value for `format` that the cluster key of `other` can use too.

        No key loses access, so a delayed call from a former leader does no harm.
        """
        keys = {name: self._vault.shared_with(name, key, other) for name, key in self._usable_keys().items()}
        return msgspec.json.encode(_Format(LAYOUT, keys, self._format.current))

    def exclusive(self) -> bytes:
        """Return a value for `format` that only the current cluster key can use; `stored` if that is so already.

        It has a new data key for later values, because the owner of another key may have saved the old data keys.
        """
        keys = self._usable_keys()
        if all(msgspec.json.decode(key, type=DataKey).sealed.keys() == {self._vault.name} for key in keys.values()):
            return self.stored
        ours = {name: self._vault.protected_for(name, key, self._vault) for name, key in keys.items()}
        return _with_new_key(self._vault, ours)

    def _usable_keys(self) -> dict[str, str]:
        for name in self._format.data_keys:
            self._data_key(name)
        return self._format.data_keys

    def _data_key(self, name: str) -> bytes:
        if name not in self._unwrapped:
            try:
                if not self._vault.has_key_of(self._format.data_keys[name]):
                    raise WrongKey(
                        f"the data at {self._prefix}/ in etcd is encrypted with another cluster key; give this agent "
                        "that cluster's current key (`meshcron key show --secret`), or use another prefix in ledger"
                    )
                self._unwrapped[name] = self._vault.unwrapped(name, self._format.data_keys[name])
            except Locked, KeyError, ValueError:
                raise Damaged(self._prefix, FORMAT) from None
        return self._unwrapped[name]


def foreign(prefix: str) -> ForeignPrefix:
    """The error for a prefix with keys that no meshcron cluster has written there."""
    return ForeignPrefix(f"etcd has keys at {prefix}/ that are not this cluster's; use an empty prefix in ledger")


def _parse(prefix: str, stored: bytes) -> _Format:
    if b"meshcron_layout" not in stored:
        raise foreign(prefix)
    try:
        if (layout := msgspec.json.decode(stored, type=_Layout).meshcron_layout) > LAYOUT:
            raise NewerLayout(
                f"the data at {prefix}/ in etcd has layout {layout}, but this version of meshcron supports only "
                f"layout {LAYOUT}; upgrade this agent"
            )
        return msgspec.json.decode(stored, type=_Format)
    except ValueError, RecursionError:
        raise Damaged(prefix, FORMAT) from None


def _with_new_key(vault: Vault, keys: dict[str, str]) -> bytes:
    name, key = vault.new_data_key()
    return msgspec.json.encode(_Format(LAYOUT, keys | {name: key}, name))
