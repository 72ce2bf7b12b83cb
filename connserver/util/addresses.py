"""Classifies host names, IP addresses and origins, without network access."""

from __future__ import annotations

import re
import socket
from urllib.parse import urlsplit

_HOST_NAME = re.compile(
    r"(?=.{1,253}\Z)[A-Za-z0-9_][A-Za-z0-9_-]{0,62}(\.[A-Za-z0-9_][A-Za-z0-9_-]{0,62})*\.?\Z"
)


def packed_address(host: str) -> bytes | None:
    """The 4 or 16 bytes of an IP address, None for a host name."""
    for family in (socket.AF_INET, socket.AF_INET6):
        try:
            return socket.inet_pton(family, host)
        except OSError, ValueError:
            continue
    return None


def is_network(text: str) -> bool:
    """Whether this is an IP address or a network such as 10.0.0.0/8."""
    address, slash, bits = text.partition("/")
    packed = packed_address(address)
    if packed is None or not slash:
        return packed is not None
    return re.fullmatch("[0-9]{1,3}", bits) is not None and int(bits) <= 8 * len(packed)


def is_loopback(host: str) -> bool:
    """Whether the address can be reached from this machine only."""
    packed = packed_address(host)
    if packed is None:
        return host.rstrip(".").lower() == "localhost"
    if len(packed) == 16 and packed.startswith(bytes(10) + b"\xff\xff"):
        packed = packed[12:]
    return packed[0] == 127 if len(packed) == 4 else packed == bytes(15) + b"\x01"


def is_limited(client: str) -> bool:
    """Whether per-address limits apply to a client with this `ctx.address`.

    They do not apply to the machine's own clients, such as `cs-cluster bench`, nor to unknown addresses.
    """
    return client not in ("", "127.0.0.1", "::/64")


def is_wildcard(host: str) -> bool:
    """Whether listening on this address means listening on all addresses of the machine."""
    packed = packed_address(host)
    return packed is not None and not any(packed)


def is_host(host: str) -> bool:
    """Whether this is an IP address or a valid host name; digits and dots only are a mistyped address."""
    if packed_address(host) is not None:
        return True
    return _HOST_NAME.match(host) is not None and not re.fullmatch(r"[0-9.]+", host)


_ORIGIN = re.compile(r"[a-z][a-z0-9+.-]{0,31}://[a-z0-9.\[\]:_-]{1,259}/?\Z", re.IGNORECASE)


def is_origin(text: str) -> bool:
    """Whether this is an origin as browsers send it, or as people write it; `*` stands for all."""
    if text in ("*", "null", "file://", "file:///"):
        return True
    try:
        return _ORIGIN.match(text) is not None and urlsplit(text).port != 0
    except ValueError:  # a port out of range, or half an IPv6 address
        return False
