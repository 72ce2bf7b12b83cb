"""Encrypted secrets that operators have set for plugins (see `connserver.plugin.secret_cipher`).

Each group has its own copy, so a handler reads a secret without asking another group. The copy has a fixed id
in the group's first partition, which makes a split hand it to the new group.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import ClassVar, Final

from connserver.cluster.admin_api.plugins import SecretRow
from connserver.plugin.secrets import SecretSource, SecretUnavailable
from connserver.protocol.ids import object_id
from connserver.protocol.records import Record
from partition.kernel.system_objects import StoredRecord, SystemObjects

SECRETS_LOCAL: Final = 0xB_0000
MAX_SECRETS: Final = 64

Decrypt = Callable[[str, bytes], str]
"""(name, ciphertext) → value; raises SecretUnavailable."""


class EncryptedSecret(Record):
    """`updated`: when an operator set it, in Unix seconds."""

    ciphertext: bytes
    updated: float


class StoredSecrets(StoredRecord):
    """All secrets of a group, by name."""

    KIND: ClassVar[str] = "cs.secrets"

    secrets: dict[str, EncryptedSecret]


class PluginSecrets:
    """The secrets of a group."""

    def __init__(self, objects: SystemObjects, first_partition: int, decrypt: Decrypt) -> None:
        self.decrypt = decrypt
        self._objects = objects
        self._oid = object_id(first_partition, SECRETS_LOCAL)
        self._secrets: dict[str, EncryptedSecret] = {}

    def load(self) -> None:
        """Read the stored secrets."""
        stored = self._objects.get(self._oid, StoredSecrets)
        self._secrets.update(stored.secrets if stored is not None else {})

    def source(self) -> SecretSource:
        """A function for `connserver.secret` that follows later changes and that any thread may call.

        It caches values but not failures, so adding a key to the file takes effect without a restart.
        """
        secrets, decrypt = self._secrets, self.decrypt  # not `self`, which would keep all objects alive
        cache: dict[str, tuple[bytes, str]] = {}

        def read(name: str) -> str | None:
            secret = secrets.get(name)
            if secret is None:
                return None
            cached = cache.get(name)
            if cached is None or cached[0] != secret.ciphertext:
                cached = cache[name] = secret.ciphertext, decrypt(name, secret.ciphertext)
            return cached[1]

        return read

    def set(self, name: str, secret: EncryptedSecret) -> None:
        """Add or replace a secret; ValueError if there are too many, or if this worker cannot decrypt it."""
        if name not in self._secrets and len(self._secrets) >= MAX_SECRETS:
            raise ValueError(f"there are already {MAX_SECRETS} secrets; see `cs-cluster secret remove`")
        if self._problem(name, secret):
            raise ValueError(
                "the worker cannot decrypt what this command has encrypted; both must be able to read the "
                "same cluster.secret (check its owner, and CS_CLUSTER_SECRET_FILE in both environments)"
            )
        self._secrets[name] = secret
        self._write()

    def remove(self, name: str) -> bool:
        """Remove a secret; returns whether it existed."""
        if self._secrets.pop(name, None) is None:
            return False
        self._write()
        return True

    def describe(self) -> list[SecretRow]:
        """The secrets for an operator, without their values. `problem` reflects the key file as it is now."""
        return [
            SecretRow(name=name, updated=secret.updated, problem=self._problem(name, secret))
            for name, secret in sorted(self._secrets.items())
        ]

    def _problem(self, name: str, secret: EncryptedSecret) -> str:
        try:
            self.decrypt(name, secret.ciphertext)
        except SecretUnavailable as error:
            return str(error)
        return ""

    def _write(self) -> None:
        if self._secrets:
            self._objects.put(self._oid, StoredSecrets(self._secrets))
        else:
            self._objects.delete(self._oid, StoredSecrets.KIND)
