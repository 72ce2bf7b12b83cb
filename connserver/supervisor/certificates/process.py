"""A host's `certificates` process: keeps a valid certificate for its domain in the state directory.

Key and chain share one file, so that gateways never read a new key with an old certificate.

Invariant: an attempt is recorded on disk before it is made, so neither restarts nor crashes can exhaust the
authority's rate limits.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Final

import msgspec
from cryptography import x509

from connserver import system, telemetry
from connserver.config import ClusterConfig
from connserver.errors import ConfigError
from connserver.runtime.acme_challenge import THUMBPRINT_FILE
from connserver.runtime.periodic_job import run_periodically
from connserver.runtime.process import ProcessOptions, run_spawned
from connserver.runtime.web_server import WebServer
from connserver.supervisor.certificates.authority import Authority, NotIssued
from connserver.supervisor.certificates.http_port import serve_http
from connserver.transport.security import read_secrets
from connserver.util.backoff import Backoff
from connserver.util.files import replace_file, replacing

RENEW_AFTER: Final = 2 / 3
"""The share of a certificate's lifetime after which it is renewed, unless the authority suggests less."""
RETRY_S: Final = Backoff(300.0, 6 * 3_600.0)
"""At most four attempts fall into one hour; Let's Encrypt allows five failures."""
SUCCESS_PAUSE_S: Final = 2 * 86_400.0
"""The least time between two certificates, unless they expire sooner. With a wrong clock, every new
certificate would look due, and Let's Encrypt issues five a week."""
MAX_WAIT_S: Final = 8 * 86_400.0
ACCOUNT_FILE: Final = "account.secret"
REFUSAL_FILE: Final = "refusal.txt"
"""Has the authority's latest refusal in full. A link that unpauses the account is too long for an alert."""

log = telemetry.get_logger(__name__)


class Attempts(msgspec.Struct, frozen=True):
    """The last attempt at `time`, and the number of `failures` in a row.

    The next one follows after `delay_s`. The operator can shorten that, but not to less than `forbidden_s`.
    """

    time: float = 0.0
    failures: int = 0
    delay_s: float = 0.0
    forbidden_s: float = 0.0
    cause: str = ""

    def allows_next(self, now: float, *, retry_now: bool) -> bool:
        """Whether the delay is over. A clock that was set back ends it, or it could last for years."""
        return not 0 <= now - self.time < (self.forbidden_s if retry_now else self.delay_s)


class CertificateJob:
    """See `PeriodicJob`. `file` receives the key and the certificate chain."""

    stall_s = 600.0
    problem_code = ""
    stall_problem = "A request for a certificate hangs. See `cs-cluster logs --process certificates`."

    def __init__(self, config: ClusterConfig, file: Path) -> None:
        self._config = config
        self._file = file
        self._attempts_file = file.with_suffix(".attempts")
        self._server: WebServer | None = None
        self._suggested_at = inf  # the authority's time for the renewal; inf if it has named none
        self._ask_at = -inf  # when to ask for that time again
        self._attempts = Attempts()
        with suppress(OSError, msgspec.DecodeError):
            self._attempts = msgspec.json.decode(self._attempts_file.read_bytes(), type=Attempts)
        self.last_success = self.problem = ""
        self._describe()

    def run(self, now: float, *, retry_now: bool) -> None:
        """Open the HTTP port, and request a certificate if there is none or it is due for renewal."""
        if not self._open_port():
            return
        start, end = self._validity()
        is_lost = not end and not self._attempts.failures  # someone has deleted the file
        try:
            self._prepare_account()
            # Without a certificate the first condition holds, so `_suggested_time` never reads a missing
            # file.
            is_due = now >= start + RENEW_AFTER * (end - start) or now >= self._suggested_time(now)
            if is_due and self._attempts.allows_next(now, retry_now=retry_now or is_lost):
                self._request(now)
        except (OSError, ConfigError) as error:
            log.warning("certificate.failed", domain=self._config.https.domain, reason=str(error))
            self.problem = f"No certificate can be requested for {self._config.https.domain}: {error}."
        else:
            self._describe()

    def close(self) -> None:
        """Close the HTTP port."""
        if self._server is not None:
            self._server.close()

    def _open_port(self) -> bool:
        https = self._config.https
        try:
            self._server = self._server or serve_http(https, self._file)
        except OSError as error:
            is_denied = isinstance(error, PermissionError)
            remedy = "Run `cs-cluster service install`" if is_denied else "Stop the program that uses it"
            self.problem = (
                f"The certificate for {https.domain} needs port {https.http_port}, which cannot be opened: "
                f"{error.strerror}. {remedy}, or set tls_certificate_file and tls_key_file under [gateway]."
            )
        return self._server is not None

    def _suggested_time(self, now: float) -> float:
        """When the authority wants the certificate renewed, which is early if it is going to revoke it."""
        if now >= self._ask_at:
            self._suggested_at, wait_s = self._authority().renewal_time(self._file.read_bytes())
            self._ask_at = now + wait_s
        return self._suggested_at

    def _request(self, now: float) -> None:
        failures = self._attempts.failures + 1
        delay_s = RETRY_S.delay(failures)
        self._record(Attempts(now, failures, delay_s, cause=self._attempts.cause))
        try:
            pem = self._authority().request_certificate()
        except NotIssued as error:
            log.warning("certificate.failed", domain=self._config.https.domain, reason=str(error))
            wait_s = min(error.wait_s, MAX_WAIT_S)
            refusal = self._file.with_name(REFUSAL_FILE)
            cause = f"{error}; the rest is in {refusal}" if error.is_shortened else str(error)
            self._record(
                Attempts(
                    time=now, failures=failures, delay_s=max(delay_s, wait_s), forbidden_s=wait_s, cause=cause
                )
            )
            replace_file(refusal, f"{error.detail}\n")
            return
        with replacing(self._file) as stream:
            stream.write(pem)
        self._suggested_at = inf
        self._ask_at = -inf
        start, end = self._validity()
        self._record(Attempts(now, delay_s=min(SUCCESS_PAUSE_S, (end - start) / 2)))
        log.info("certificate.obtained", domain=self._config.https.domain, expires=_format(end))

    def _record(self, attempts: Attempts) -> None:
        with replacing(self._attempts_file) as stream:
            stream.write(msgspec.json.encode(attempts))
        self._attempts = attempts

    def _prepare_account(self) -> None:
        """Keep the thumbprint current even if nothing is due here: other machines' challenges need it."""
        system.make_private_directory(self._file.parent)
        if not (file := self._file.with_name(ACCOUNT_FILE)).exists():
            with replacing(file) as stream:
                stream.write(os.urandom(32))
        file = self._file.with_name(THUMBPRINT_FILE)
        thumbprint = self._authority().thumbprint
        if not file.exists() or file.read_bytes() != thumbprint.encode():
            replace_file(file, thumbprint)

    def _authority(self) -> Authority:
        """The machines of a cluster derive one account from their secret; see `acme_challenge`."""
        if secret_file := self._config.cluster_secret_file:
            return Authority(self._config.https, read_secrets(secret_file)[0].encode())
        return Authority(self._config.https, self._file.with_name(ACCOUNT_FILE).read_bytes())

    def _validity(self) -> tuple[float, float]:
        """When the certificate begins and ends; both are 0 if it is missing or damaged."""
        try:
            certificate = x509.load_pem_x509_certificates(self._file.read_bytes())[0]
        except OSError, ValueError:
            return 0.0, 0.0
        return certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()

    def _describe(self) -> None:
        attempts = self._attempts
        domain = self._config.https.domain
        end = self._validity()[1]
        self.last_success = f"until {_format(end)}" if end else ""
        state = f"The certificate for {domain} is not renewed" if end else f"{domain} has no certificate"
        sooner = "" if attempts.forbidden_s > 0 else ", or when the service is reloaded (SIGHUP)"
        retry = f"The next attempt is at {_format(attempts.time + attempts.delay_s)}{sooner}"
        self.problem = attempts.cause and f"{state}: {attempts.cause}. {retry}."


def _format(moment: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(moment))


def main(options: ProcessOptions) -> int:
    """Run until the supervisor stops this process; returns the exit status."""
    return run_periodically(options, CertificateJob(options.config, options.locations.certificate_file))


if __name__ == "__main__":
    run_spawned(main)
