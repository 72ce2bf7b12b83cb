"""Reads the validity period of a TLS certificate.

Nothing else is parsed here, because an X.509 library would add 8 MB to each gateway.
"""

from __future__ import annotations

import re
from base64 import b64decode
from datetime import UTC, datetime, timedelta
from typing import Final

RENEWAL_MARGIN: Final = timedelta(days=7)
"""A certificate should be renewed this long before it expires, or in the last quarter of a short lifetime."""

_TIME_FORMAT: Final = "%Y-%m-%d %H:%M UTC"

_PEM_CERTIFICATE: Final = re.compile(r"-----BEGIN [A-Z0-9 ]*CERTIFICATE-----([^-]*)-----END")

_TIME: Final = rb"(?:\x17\x0d|\x18\x0f(?=20))(\d{12,14})Z"
_VALIDITY: Final = re.compile(rb"\x30[\x1e-\x22]" + _TIME + _TIME)
"""`Validity` of RFC 5280, 4.1.2.5, in DER: two times, with two digits for the year before 2050, then four."""


def validity(pem: str) -> tuple[datetime, datetime] | None:
    """The validity period of the first certificate in a PEM file; None if it cannot be found."""
    first = _PEM_CERTIFICATE.search(pem)
    times = _VALIDITY.search(b64decode(first[1])) if first else None
    return (_parse_time(times[1]), _parse_time(times[2])) if times else None


def expiry_problem(start: datetime, end: datetime, now: datetime) -> str:
    """What is wrong with a certificate that is valid from `start` to `end`, or will be soon; or ""."""
    if now < start:
        return f"is not valid before {start:{_TIME_FORMAT}}, and clients refuse it until then"
    if now < end - min(RENEWAL_MARGIN, (end - start) / 4):
        return ""
    if now < end:
        return f"expires at {end:{_TIME_FORMAT}}: renew it"
    return f"expired at {end:{_TIME_FORMAT}}, and clients refuse it: renew it"


def _parse_time(digits: bytes) -> datetime:
    text = digits.decode()
    return datetime.strptime(text if len(text) == 14 else f"20{text}", "%Y%m%d%H%M%S").replace(tzinfo=UTC)
