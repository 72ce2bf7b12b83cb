"""The TLS certificate of a gateway and its private key.

`cs-cluster check` and `up` load them here, too, so that a pair which cannot work is reported before any
process starts.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import NoReturn

from connserver import system, telemetry
from connserver.config import GatewayConfig
from connserver.errors import ConfigError, Fault
from connserver.util.text_file import decode_text, versions
from gateway.certificate_expiry import expiry_problem, validity

log = telemetry.get_logger(__name__)


class Certificate:
    """The TLS context for new connections, None without a certificate. A renewed one is used without a
    restart."""

    def __init__(self, config: GatewayConfig) -> None:
        self._config = config
        self._files = [file for file in (config.tls_certificate_file, config.tls_key_file) if file]
        self._version = versions(self._files)
        self._not_renewed = ""
        self.context = server_context(config)
        self._validity = self._read_validity()

    def refresh(self) -> None:
        """Read the files again if they have changed. If they cannot be used, the old certificate stays."""
        version = versions(self._files)
        if version == self._version:
            self._not_renewed = ""
            return
        try:
            self.context = server_context(self._config)
        except ConfigError as error:
            log.warning("tls.not_renewed", reason=str(error))
            self._not_renewed = f"The renewed TLS certificate is not used: {error}"
            return
        self._version, self._not_renewed = version, ""
        self._validity = self._read_validity()
        log.info("tls.renewed", file=str(self._config.tls_certificate_file))

    def problem(self, now: datetime) -> str:
        """A sentence that says what the operator must fix, or an empty string."""
        if self._not_renewed or self._validity is None:
            return self._not_renewed
        problem = expiry_problem(*self._validity, now)
        return problem and f"The TLS certificate {self._config.tls_certificate_file} {problem}"

    def is_valid(self, now: datetime) -> bool:
        """Whether the certificate is within its validity period."""
        return self._validity is None or self._validity[0] <= now < self._validity[1]

    def _read_validity(self) -> tuple[datetime, datetime] | None:
        file = self._config.tls_certificate_file
        return validity(decode_text(file.read_bytes())) if file else None


def server_context(config: GatewayConfig) -> ssl.SSLContext | None:
    """The configured TLS certificate; None if there is none, ConfigError if it cannot be used."""
    certificate, key = config.tls_certificate_file, config.tls_key_file
    if certificate is None or key is None:
        return None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_COMPRESSION
    try:
        with _as_pem(certificate, "CERTIFICATE") as chain, _as_pem(key, "PRIVATE KEY") as private:
            context.load_cert_chain(chain, private, password=_no_passphrase)
    except _Passphrase:
        raise _fault(
            key, f"this key has a passphrase; remove it with `openssl pkey -in {key.name} -out new.pem`"
        ) from None
    except ssl.SSLError as error:
        if error.reason == "KEY_VALUES_MISMATCH":
            raise _fault(certificate, _mismatch(certificate, key)) from None
        raise _fault(certificate, f"cannot be used as the TLS certificate with {key}: {error}") from None
    except OSError as error:
        raise _fault(Path(error.filename or certificate), f"cannot be read: {error.strerror}") from None
    return context


class _Passphrase(Exception):
    """OpenSSL asks for a passphrase."""


def _no_passphrase() -> NoReturn:
    raise _Passphrase


@contextmanager
def _as_pem(file: Path, kind: str) -> Iterator[str]:
    """The path of the file as OpenSSL can read it; ConfigError if it has no PEM block of this kind."""
    content = file.read_bytes()
    try:
        text = decode_text(content)
    except UnicodeDecodeError:
        text = ""
    if f"{kind}-----" not in text:
        description = "certificate" if kind == "CERTIFICATE" else "private key"
        raise _fault(file, f"there is no {description} in PEM (-----BEGIN …) in this file")
    if content.startswith(text[:10].encode()):
        yield str(file)
        return
    # OpenSSL reads neither a byte order mark nor UTF-16. The converted key must not be left on disk.
    with system.anonymous_file("pem", text.encode()) as converted:
        yield system.descriptor_path(converted.fileno())


def _mismatch(certificate: Path, key: Path) -> str:
    """Why the first certificate does not belong to the key."""
    from cryptography.hazmat.primitives.serialization import load_pem_private_key
    from cryptography.x509 import load_pem_x509_certificates

    public = load_pem_private_key(_pem(key), None).public_key()
    keys: list[object] = [entry.public_key() for entry in load_pem_x509_certificates(_pem(certificate))]
    if public in keys:
        return (
            f"the certificate of the key {key} is number {keys.index(public) + 1} in this file; it must be "
            "the first, and each of the others must have signed the one before it"
        )
    return f"the key {key} belongs to another certificate; was only one of the two files renewed?"


def _pem(file: Path) -> bytes:
    return decode_text(file.read_bytes()).encode()


def _fault(file: Path, message: str) -> ConfigError:
    return ConfigError([Fault(str(file), 0, message)])
