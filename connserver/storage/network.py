"""Access to the embedded PostgreSQL from the cluster's other machines, over TLS.

The DSN names the local socket directory on every machine. A file there redirects new connections to the
holder of the archive, so that no process needs a restart when that changes.

Both ends prove that they have a key which derives from the cluster secret and the archive's generation. A
process therefore cannot connect to the database of another generation, even at the right address.
"""

from __future__ import annotations

from datetime import UTC, datetime
from hashlib import blake2b
from pathlib import Path
from typing import Final

from connserver import system
from connserver.errors import StorageError
from connserver.storage.loopback import SOCKET_FOLDER
from connserver.transport.security import read_secrets
from connserver.util.files import replace_file

REDIRECT_FILE: Final = "holder"
RULES_FILE: Final = "access.conf"
RULES: Final = "hostssl all all all trust clientcert=verify-ca\n"
VALIDITY: Final = datetime(1970, 1, 1, tzinfo=UTC), datetime(9999, 1, 1, tzinfo=UTC)
"""Unlimited, so that a wrong clock cannot lock a machine out."""


class Credentials:
    """The key and the trusted certificates for one generation, as files in the socket directory.

    As with ZeroMQ, a process trusts all secrets in the file, and uses a new one only after its restart. The
    secret can therefore be rotated while the cluster runs.
    """

    def __init__(self, sockets: Path, secret_file: Path, cluster: str, rank: tuple[int, str]) -> None:
        self._sockets = sockets
        self._secret_file = secret_file
        self._generation = rank[0]
        self._subject = f"{cluster} {rank[0]} {rank[1]}"
        self._key, self._trusted = _files(sockets, self._generation)
        self._secrets: list[str] = []
        self._own = ""
        self.refresh()

    def refresh(self) -> bool:
        """Write the files if the secrets have changed, and return whether they have. Raises ConfigError."""
        secrets = read_secrets(self._secret_file)
        if secrets == self._secrets:
            return False
        self._own = self._own if self._own in secrets else secrets[0]
        _write(self._key, "".join(_derive(self._own, self._subject)))
        _write(self._trusted, "".join(_derive(secret, self._subject)[0] for secret in secrets))
        self._secrets = secrets
        return True

    def server_settings(self, host: str, port: int) -> dict[str, str]:
        """The settings of a server that accepts only these credentials."""
        _write(self._sockets / RULES_FILE, RULES)
        return {
            "listen_addresses": host,
            "port": str(port),
            "unix_socket_directories": "",
            "hba_file": str(self._sockets / RULES_FILE),
            "authentication_timeout": "10s",
            "ssl": "on",
            "ssl_min_protocol_version": "TLSv1.3",
            "ssl_cert_file": str(self._key),
            "ssl_key_file": str(self._key),
            "ssl_ca_file": str(self._trusted),
        }

    def client_options(self, host: str, port: int) -> dict[str, str]:
        """The options of libpq for the server at this address."""
        return _client_options(self._sockets, host, str(port), self._generation)

    def redirect(self, host: str, port: int) -> None:
        """Send the new connections of this machine's processes to that server."""
        _write(self._sockets / REDIRECT_FILE, f"{host} {port} {self._generation}")


def end_redirect(sockets: Path) -> None:
    """Let clients use the Unix socket again."""
    system.remove_file(sockets / REDIRECT_FILE, missing_ok=True)


def client_options(host: str) -> dict[str, str]:
    """The options that replace a DSN's `host`, if that is a socket directory with a redirect."""
    sockets = Path(host)
    if not sockets.is_absolute() or not sockets.name.startswith((SOCKET_FOLDER, "connserver-")):
        return {}
    try:
        host, port, generation = system.read_file(sockets / REDIRECT_FILE).decode().split()
        return _client_options(sockets, host, port, int(generation))
    except OSError, ValueError:  # a power failure can leave it empty
        return {}


def _client_options(sockets: Path, host: str, port: str, generation: int) -> dict[str, str]:
    key, trusted = map(str, _files(sockets, generation))
    tls = {"sslmode": "verify-ca", "sslrootcert": trusted, "sslcert": key, "sslkey": key}
    return {"host": host, "port": port, "gssencmode": "disable", **tls}


def _files(sockets: Path, generation: int) -> tuple[Path, Path]:
    return sockets / f"key-{generation}.pem", sockets / f"trusted-{generation}.pem"


def _write(file: Path, text: str) -> None:
    try:
        if not file.exists() or system.read_file(file) != text.encode():  # a restart needs no disk space
            replace_file(file, text, sync=False)
    except OSError as error:
        raise StorageError(f"{file} cannot be written: {error.strerror}") from None


def _derive(secret: str, subject: str) -> tuple[str, str]:
    """Return a self-signed certificate and its key. Ed25519 makes them identical on all machines."""
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

    seed = blake2b(f"{secret} {subject}".encode(), digest_size=32, person=b"connserver-pgtls").digest()
    key = Ed25519PrivateKey.from_private_bytes(seed)
    name = x509.Name.from_rfc4514_string(f"CN={key.public_key().public_bytes_raw().hex()}")
    certificate = x509.CertificateBuilder(name, name, key.public_key(), serial_number=1)
    certificate = certificate.not_valid_before(VALIDITY[0]).not_valid_after(VALIDITY[1])
    return (
        certificate.sign(key, None).public_bytes(Encoding.PEM).decode(),
        key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode(),
    )
