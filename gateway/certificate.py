"""The TLS certificate of a gateway and its private key.

`cs-cluster check` and `up` load them here, too, so that a pair which cannot work is reported before any
process starts.
"""

from __future__ import annotations

import re
import ssl
from base64 import b64decode
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final, NoReturn

from connserver import system, telemetry
from connserver.config import GatewayConfig
from connserver.errors import ConfigError, Fault
from connserver.util.text_file import decode_text, restore_pem, versions

RENEWAL_MARGIN: Final = timedelta(days=7)
"""A certificate should be renewed this long before it expires, or in the last quarter of a short lifetime."""

_TIME_FORMAT: Final = "%Y-%m-%d %H:%M UTC"

_PEM_CERTIFICATE: Final = re.compile(r"-----BEGIN [A-Z0-9 ]*CERTIFICATE-----([^-]*)-----END")

_TIME: Final = rb"(?:\x17\x0d|\x18\x0f(?=20))(\d{12,14})Z"
_VALIDITY: Final = re.compile(rb"\x30[\x1e-\x22]" + _TIME + _TIME)
"""`Validity` of RFC 5280, 4.1.2.5, in DER: two times, with two digits for the year before 2050, then four."""


log = telemetry.get_logger(__name__)


class Certificate:
    """The TLS context for new connections, None without a certificate. A renewed one is used without a
    restart.

    `obtained` is the file with the key and certificate that this host gets from an authority. The gateway
    starts without it, because the first one arrives later.
    """

    def __init__(self, config: GatewayConfig, obtained: Path | None = None) -> None:
        if obtained is not None:
            config = replace(config, tls_certificate_file=obtained, tls_key_file=obtained)
        self._config = config
        self._files = [file for file in (config.tls_certificate_file, config.tls_key_file) if file]
        self._version = versions(self._files)
        self._not_renewed = ""
        self.context: ssl.SSLContext | None = None
        self._validity: tuple[datetime, datetime] | None = None
        try:
            self.context = server_context(config)
            self._validity = self._read_validity()
        except ConfigError:
            if obtained is None:
                raise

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
        self._version = version
        self._not_renewed = ""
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
        return validity(restore_pem(decode_text(file.read_bytes()))) if file else None


def server_context(config: GatewayConfig) -> ssl.SSLContext | None:
    """The configured TLS certificate; None if there is none, ConfigError if it cannot be used."""
    certificate = config.tls_certificate_file
    key = config.tls_key_file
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


def validity(pem: str) -> tuple[datetime, datetime] | None:
    """The validity period of the first certificate in a PEM file; None if it cannot be found.

    The dates are found by pattern, because an X.509 library would add 8 MB to each gateway.
    """
    first = _PEM_CERTIFICATE.search(pem)
    times = _VALIDITY.search(b64decode(first[1])) if first else None
    return (_parse_time(times[1]), _parse_time(times[2])) if times else None


def expiry_problem(start: datetime, end: datetime, now: datetime) -> str:
    """What is wrong with a certificate that is valid from `start` to `end`, or will be soon; or ""."""
    if now < start:
        return f"is not valid before {start:{_TIME_FORMAT}}, and clients reject it until then"
    if now < end - min(RENEWAL_MARGIN, (end - start) / 4):
        return ""
    if now < end:
        return f"expires at {end:{_TIME_FORMAT}}: renew it"
    return f"expired at {end:{_TIME_FORMAT}}, and clients reject it: renew it"


def _parse_time(digits: bytes) -> datetime:
    text = digits.decode()
    return datetime.strptime(text if len(text) == 14 else f"20{text}", "%Y%m%d%H%M%S").replace(tzinfo=UTC)


class _Passphrase(Exception):
    """OpenSSL asks for a passphrase."""


def _no_passphrase() -> NoReturn:
    raise _Passphrase


@contextmanager
def _as_pem(file: Path, kind: str) -> Iterator[str]:
    """The path of the file as OpenSSL can read it; ConfigError if it has no PEM block of this kind."""
    content = file.read_bytes()
    try:
        text = restore_pem(decode_text(content))
    except UnicodeDecodeError:
        text = ""
    if f"{kind}-----" not in text:
        description = "certificate" if kind == "CERTIFICATE" else "private key"
        raise _fault(file, f"there is no {description} in PEM (-----BEGIN …) in this file")
    if content.strip() == text.replace("\n\n\n", "\n").strip().encode():
        yield str(file)
        return
    # OpenSSL reads only well-formed PEM in ASCII. The converted key must not be left on disk.
    with system.temporary_path("pem", text.encode()) as converted:
        yield converted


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
    return restore_pem(decode_text(file.read_bytes())).encode()


def _fault(file: Path, message: str) -> ConfigError:
    return ConfigError([Fault(str(file), 0, message)])
