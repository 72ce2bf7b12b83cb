"""A released import path. The code is in `connserver.auth.tokens`."""

from connserver.auth.tokens import Tokens, tokens, unverified_claim

__all__ = ["Tokens", "issuer_of", "tokens"]


def issuer_of(token: str) -> str:
    """Return the issuer that a token claims, without verifying it; "" if it has none."""
    return next(iter(unverified_claim(token, "iss")), "")
