"""Requests a certificate from an ACME authority (RFC 8555), and explains why it refuses."""

from __future__ import annotations

import re
import ssl
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from hashlib import sha256
from http import HTTPStatus
from math import inf
from textwrap import shorten
from typing import Any, Final, cast

import requests
from acme import challenges, client, crypto_util, errors, messages
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from josepy.b64 import b64encode
from josepy.errors import Error as JoseError
from josepy.jwa import ES256
from josepy.jwk import JWKEC

from connserver import __version__
from connserver.config import HttpsConfig

ORDER_TIMEOUT: Final = timedelta(seconds=90)
REQUEST_TIMEOUT_S: Final = 20
NONCE_ATTEMPTS: Final = 3
"""The library repeats a request with a rejected nonce only once."""
DETAIL_CHARS: Final = 250
RATE_LIMITED: Final = "rateLimited"
RATE_LIMIT_WAIT_S: Final = 3_600
"""The pause after a rate limit for which the authority names no time."""
RENEWAL_INFO_WAIT_S: Final = 6 * 3_600.0
"""The longest pause between two requests for the time of renewal."""

_DNS_REMEDY: Final = "point the A and AAAA records of the domain at the game's running machines only"
REMEDIES: Final = {
    "dns": f"its name does not resolve; {_DNS_REMEDY}",
    "connection": f"the authority cannot reach port 80; open it in the firewall, and {_DNS_REMEDY}",
    "unauthorized": f"another server answers for it; {_DNS_REMEDY}",
    "incorrectResponse": f"another server answers for it; {_DNS_REMEDY}",
    "caa": "a CAA record in its DNS excludes this authority; add the authority to that record",
    "rejectedIdentifier": "the authority does not certify this name; choose a public domain that you own",
    RATE_LIMITED: "the authority's rate limit is reached; wait, or use another subdomain",
}
"""The cause and remedy for each type of error in RFC 8555, section 6.7."""
OUTAGE_REMEDY: Final = "the authority is out of service; wait"
OTHER_REMEDY: Final = "the authority refuses the request; check `domain` and `acme_url` under [https]"


class NotIssued(Exception):
    """The cause and the remedy. The authority accepts no request within `wait_s`."""

    def __init__(self, remedy: str, detail: object, wait_s: float = 0.0) -> None:
        self.detail = " ".join(str(detail).split())
        self.is_shortened = len(self.detail) > DETAIL_CHARS
        # Only whole words, because a part of a link is useless.
        text = shorten(
            self.detail, DETAIL_CHARS, placeholder=" …", break_on_hyphens=False, break_long_words=False
        )
        super().__init__(f"{remedy} ({text})")
        self.wait_s = wait_s


class Authority:
    """An account with the authority in `config`. The same `seed` gives the same account."""

    def __init__(self, config: HttpsConfig, seed: bytes) -> None:
        self._config = config
        # 248 bits are always below the order of the curve.
        number = int.from_bytes(sha256(b"connserver acme account " + seed).digest()[1:]) + 1
        self._key = JWKEC(key=ec.derive_private_key(number, ec.SECP256R1()))
        self._wait_s: float = RATE_LIMIT_WAIT_S

    @property
    def thumbprint(self) -> str:
        """What identifies the account in the response to a challenge."""
        return b64encode(self._key.thumbprint()).decode()

    def request_certificate(self) -> bytes:
        """Return a new private key followed by its certificate chain, in PEM. Raises NotIssued."""
        key = ec.generate_private_key(ec.SECP256R1())
        key_pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        with self._explaining_errors():
            chain = self._order(crypto_util.make_csr(key_pem, [self._config.domain])).encode()
            certified = x509.load_pem_x509_certificates(chain)[0].public_key()
        if certified != key.public_key():  # authorities merge the simultaneous orders of one account
            raise NotIssued("another machine has completed the same order; wait", "the key differs")
        return key_pem + chain

    def renewal_time(self, pem: bytes) -> tuple[float, float]:
        """Ask when to renew a certificate (ARI, RFC 9773). Return that time, or infinity if the authority
        names none, and the seconds until the next question."""
        try:
            with self._explaining_errors(), self._client() as acme:
                suggested, ask_at = acme.renewal_time(pem)
        except NotIssued, x509.ExtensionNotFound:
            return inf, RENEWAL_INFO_WAIT_S
        wait_s = min(max(ask_at.timestamp() - time.time(), 60.0), RENEWAL_INFO_WAIT_S)
        return suggested.timestamp() if suggested else inf, wait_s

    @contextmanager
    def _client(self) -> Iterator[client.ClientV2]:
        network = _Network(
            self._key, alg=ES256, user_agent=f"ConnServer/{__version__}", timeout=REQUEST_TIMEOUT_S
        )
        # The system's authorities rather than certifi's, so that a private one can be added.
        network.verify_ssl = cast(bool, ssl.get_default_verify_paths().cafile or True)
        network.session.hooks["response"].append(self._note_retry_after)
        with network.session:
            yield client.ClientV2(client.ClientV2.get_directory(self._config.acme_url, network), network)

    def _order(self, request: bytes) -> str:
        with self._client() as acme:
            try:
                acme.new_account(messages.NewRegistration.from_data(terms_of_service_agreed=True))
            except errors.ConflictError as existing:
                acme.net.account = messages.RegistrationResource(uri=existing.location)
            order = acme.new_order(request)
            for authorization in order.authorizations:
                for each in authorization.body.challenges:
                    is_pending = each.status == authorization.body.status == messages.STATUS_PENDING
                    if is_pending and isinstance(each.chall, challenges.HTTP01):
                        acme.answer_challenge(each, each.chall.response(self._key))
            return str(acme.poll_and_finalize(order, datetime.now() + ORDER_TIMEOUT).fullchain_pem)

    def _note_retry_after(self, response: requests.Response, **options: Any) -> None:
        """Keep the header of a refusal, which the library's exception lacks. NotIssued in an outage."""
        if response.status_code >= HTTPStatus.INTERNAL_SERVER_ERROR:  # its body is often not ACME
            wait_s = client.ClientV2.retry_after(response, 0).timestamp() - time.time()
            raise NotIssued(OUTAGE_REMEDY, f"HTTP {response.status_code}: {response.text}", wait_s)
        if not response.ok:
            self._wait_s = client.ClientV2.retry_after(response, RATE_LIMIT_WAIT_S).timestamp() - time.time()

    @contextmanager
    def _explaining_errors(self) -> Iterator[None]:
        try:
            yield
        except errors.ValidationError as error:
            failures = (each.error for failed in error.failed_authzrs for each in failed.body.challenges)
            raise self._refusal(next(filter(None, failures))) from None
        except errors.IssuanceError as error:
            raise self._refusal(error.error) from None
        except messages.Error as error:
            raise self._refusal(error) from None
        except errors.TimeoutError:
            raise NotIssued(REMEDIES["connection"], "the authority has not finished in time") from None
        except requests.RequestException as error:
            remedy = "the authority cannot be reached; check this machine's DNS, clock and outgoing HTTPS"
            raise NotIssued(remedy, re.sub(r"<[^>]* object at \w+>[:,]? ?", "", str(error))) from None
        except (errors.Error, JoseError, KeyError, TypeError, ValueError, AttributeError) as error:
            remedy = "the authority's reply is not valid ACME; check `acme_url` under [https]"
            raise NotIssued(remedy, f"{type(error).__name__}: {error}") from None

    def _refusal(self, error: messages.Error) -> NotIssued:
        code = str(error.typ).rpartition(":")[2]
        if code == "connection" and "resolve" in (error.detail or ""):  # authorities differ in the type
            code = "dns"
        wait_s = self._wait_s if code == RATE_LIMITED else 0.0
        return NotIssued(REMEDIES.get(code, OTHER_REMEDY), error.detail or code, wait_s)


class _Network(client.ClientNetwork):
    def post(self, *args: Any, **kwargs: Any) -> requests.Response:
        """Send a signed request. Authorities reject nonces now and then, for example when they restart."""
        for _ in range(NONCE_ATTEMPTS - 1):
            try:
                return super().post(*args, **kwargs)
            except messages.Error as error:
                if error.code != "badNonce":
                    raise
        return super().post(*args, **kwargs)
