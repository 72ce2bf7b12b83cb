"""Encrypts plugin secrets with keys derived from the cluster secret.

The command line encrypts a value, and only the primary worker that runs a plugin decrypts it. The log, the
archive and backups contain only the ciphertext. The key stays in `cluster.secret`, which every machine of the
cluster already has.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from connserver.config import find_secret_file
from connserver.errors import ConfigError
from connserver.plugin.secrets import SecretUnavailable
from connserver.transport.security import read_secrets, retired_keys, storage_key

if TYPE_CHECKING:
    from connserver.config import ClusterConfig

NONCE_BYTES: Final = 12


def key_file(config: ClusterConfig) -> Path:
    """Return the path of the cluster secret. On a single machine, the first `secret set` creates the file."""
    cluster_dir = config.local.state_dir / config.cluster.name
    return config.cluster_secret_file or find_secret_file(config.file, cluster_dir=cluster_dir)


def encrypt(file: Path, name: str, value: str) -> bytes:
    """Encrypt a secret, bound to its name. Raises `ConfigError` if the key file is unusable."""
    # Use the oldest key, because during a rotation other machines may not have the new one yet.
    cipher, nonce = AESGCM(storage_key(read_secrets(file)[-1])), os.urandom(NONCE_BYTES)
    return nonce + cipher.encrypt(nonce, value.encode(), name.encode())


def decrypt(file: Path, name: str, ciphertext: bytes) -> str:
    """Decrypt a secret with any current or retired key. Raises `SecretUnavailable` if none fits."""
    try:
        keys = [*map(storage_key, read_secrets(file)), *retired_keys(file)]
    except ConfigError as error:
        if isinstance(error.__cause__, FileNotFoundError):
            raise _missing_key(name, file, "there is no key file") from None
        raise SecretUnavailable(f"the secret {name} cannot be decrypted: {error}") from None
    for key in keys:
        with suppress(InvalidTag, ValueError):
            nonce, data = ciphertext[:NONCE_BYTES], ciphertext[NONCE_BYTES:]
            return AESGCM(key).decrypt(nonce, data, name.encode()).decode()
    raise _missing_key(name, file, "it was encrypted with another cluster secret")


def _missing_key(name: str, file: Path, cause: str) -> SecretUnavailable:
    # A missing file may exist when this advice is followed, because `secret set` creates one.
    return SecretUnavailable(
        f"the secret {name} cannot be decrypted ({cause}). Append the lines of the original cluster.secret "
        f"to {file}, or copy it there if that file does not exist; overwriting it would lose its key. "
        f"Without the original, run `cs-cluster secret set {name}` again"
    )
