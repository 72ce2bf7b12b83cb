"""Answers the HTTP-01 challenges of a certificate authority, on port 80 and in the gateways.

The answer is the challenge's token with the account's thumbprint (RFC 8555, 8.3), so it needs no other state.
Machines that share an account can therefore answer for each other, whichever of them the DNS names. Gateways
get the challenges when a CDN redirects HTTP to HTTPS.
"""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path
from typing import Final

CHALLENGE: Final = re.compile(r"/\.well-known/acme-challenge/([\w-]{1,128})", re.ASCII)
THUMBPRINT_FILE: Final = "thumbprint"
"""Beside the certificate. Gateways cannot compute it, because they load no cryptography library."""


def challenge_answer(target: str, certificate_file: Path | None) -> bytes:
    """Return b"" if the request is no challenge, or this machine has no account."""
    if certificate_file and (challenge := CHALLENGE.fullmatch(target)):
        with suppress(OSError):
            return f"{challenge[1]}.".encode() + certificate_file.with_name(THUMBPRINT_FILE).read_bytes()
    return b""
