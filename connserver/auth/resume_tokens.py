"""Resume tokens, `SESSION.SECRET`, with which a client resumes its session at any gateway.

Only the client keeps the secret. A gateway generates it and passes a digest to the workers, so that nothing
in a log, archive or dump can resume a session.
"""

from __future__ import annotations

from hashlib import blake2b


def digest_of(secret: str) -> str:
    """Return the stored digest of a secret. The function must never change, or stored sessions could not
    resume.
    """
    return blake2b(secret.encode(), digest_size=16, person=b"cs-resume").hexdigest()


def hashed(token: str) -> str:
    """Replace a token's secret with its digest, which is the form that workers see."""
    session, _, secret = token.partition(".")
    return f"{session}.{digest_of(secret)}"
