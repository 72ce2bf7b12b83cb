"""Verifies the transactions that Apple has signed, with Apple's library."""

from __future__ import annotations

import threading
from base64 import b64decode
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256
from typing import Any, Final

import jwt
from appstoreserverlibrary.models.Environment import Environment
from appstoreserverlibrary.models.JWSTransactionDecodedPayload import JWSTransactionDecodedPayload
from appstoreserverlibrary.signed_data_verifier import SignedDataVerifier, VerificationException

from connserver.providers.pasted import trim

Payload = JWSTransactionDecodedPayload

MAX_JWS_CHARS: Final = 16_384
MAX_ONLINE_CHECKS: Final = 64
"""Bounds the threads that a stalled OCSP responder can hold."""
MALFORMED: Final = (jwt.PyJWTError, LookupError, TypeError, ValueError, RecursionError)


class Signatures:
    """Accepts the transactions of any app whose chain ends in one of `roots`, which are fingerprints."""

    def __init__(self, roots: Sequence[str], timeout_s: float) -> None:
        self._roots = {"".join(trim(root).replace(":", " ").split()).lower() for root in roots}
        if {len(root) for root in self._roots} != {64}:
            raise ValueError("AppStore: roots must be a list of SHA-256 fingerprints in hexadecimal")
        self._timeout_s = timeout_s
        self._online_checks = threading.Semaphore(MAX_ONLINE_CHECKS)

    def trusted_root(self, jws: str) -> bytes | None:
        """Return the root certificate that a transaction names, if it is one of `roots`."""
        with suppress(*MALFORMED):
            if len(jws) > MAX_JWS_CHARS:
                return None
            chain = jwt.get_unverified_header(jws)["x5c"]  # the leaf, the intermediate and the root
            root = b64decode(chain[2])
            if sha256(root).hexdigest() in self._roots:
                return root
        return None

    def verify(self, jws: str) -> Payload | None:
        """Return a transaction if its chain was valid when it was signed."""
        return self._verify(jws, online=False)

    def verify_online(self, jws: str) -> Payload | None:
        """Return a transaction if its chain is valid now, and OCSP confirms that within the timeout."""
        results: list[Payload | None] = [None]

        def check() -> None:
            try:
                results.append(self._verify(jws, online=True))
            finally:
                self._online_checks.release()

        # The library takes neither a transport nor a timeout. A late result still fills its cache.
        if self._online_checks.acquire(blocking=False):
            thread = threading.Thread(target=check, name="apple-ocsp", daemon=True)
            thread.start()
            thread.join(self._timeout_s)
        return results[-1]

    def _verify(self, jws: str, online: bool) -> Payload | None:
        with suppress(VerificationException, *MALFORMED):
            root = self.trusted_root(jws)
            if not root:
                return None
            claims = unverified_claims(jws)
            is_sandbox = claims["environment"] == "Sandbox"
            create = _cached_verifier if online else _verifier  # clients must not fill the cache
            verifier = create(root, claims["bundleId"], is_sandbox, online)
            signed = verifier.verify_and_decode_signed_transaction(jws)
            if signed.originalTransactionId and signed.productId:
                return signed
        return None


def unverified_claims(jws: str) -> dict[str, Any]:
    """Return the payload of a JWS, or {} if it is none."""
    with suppress(*MALFORMED):
        return jwt.decode(jws, options={"verify_signature": False})
    return {}


def _verifier(root: bytes, bundle_id: str, sandbox: bool, online: bool) -> SignedDataVerifier:
    # Never use Xcode or LocalTesting, for which the library skips the signature.
    environment = Environment.SANDBOX if sandbox else Environment.PRODUCTION
    # The app's numeric ID is a required argument, but transactions do not contain it.
    return SignedDataVerifier([root], online, environment, bundle_id, app_apple_id=0)


_cached_verifier: Final = lru_cache(_verifier)  # a verifier remembers OCSP results for 15 minutes
