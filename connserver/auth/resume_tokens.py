"""Resume tokens: `SESSION.SECRET`, the text with which a client resumes its session at any gateway.

Only the client has the secret. A gateway makes it, and gives the workers a digest in its place, so that no
log, archive or dump has anything that resumes a session.
"""

from __future__ import annotations

from hashlib import blake2b


def digest_of(secret: str) -> str:
    """What is stored of a secret. It must stay the same: sessions of earlier releases are resumed by it."""
    return blake2b(secret.encode(), digest_size=16, person=b"cs-resume").hexdigest()


def hashed(token: str) -> str:
    """The token with the digest of its secret, as workers know it."""
    session, _, secret = token.partition(".")
    return f"{session}.{digest_of(secret)}"
