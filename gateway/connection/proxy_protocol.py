"""Parses the header of the PROXY protocol, versions 1 and 2, in which a load balancer sends the client's
address.

A listener that expects the header accepts nothing else first. Otherwise a client that reaches it directly
could pretend to have another address. The format is in HAProxy's specification "The PROXY protocol, versions
1 & 2".
"""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final

from msgspec import Struct

MAX_V1_BYTES: Final = 107
"""Longest version 1 header according to the specification, with its CRLF."""
MAX_V2_BYTES: Final = 2_048
"""Longest version 2 header accepted: addresses and a few extensions, such as the name in a TLS
certificate."""

_SIGNATURE_V2: Final = b"\r\n\r\n\0\r\nQUIT\n"
_START_V2: Final = len(_SIGNATURE_V2) + 4
"""Where the addresses begin: after a byte for version and command, one for the family, and the length."""
_LOCAL_COMMAND: Final = 0
_PROXY_COMMAND: Final = 1
_ADDRESS_BYTES: Final = {1: 4, 2: 16}
"""By the number of the address family: IPv4 and IPv6."""


class ProxyHeader(Struct, frozen=True):
    """A complete header of `size` bytes. `address` is None if the proxy itself is the client."""

    address: str | None
    port: int
    size: int


def is_header(data: bytes) -> bool:
    """Whether these first bytes of a connection are those of a header."""
    return data.startswith((_SIGNATURE_V2, b"PROXY TCP", b"PROXY UNKNOWN"))


def parse_header(data: bytes) -> ProxyHeader | None:
    """Parse the header at the beginning of `data`; None if it is incomplete, ValueError if it is invalid."""
    if data.startswith(_SIGNATURE_V2):
        return _parse_v2(data)
    if _SIGNATURE_V2.startswith(data) or b"PROXY ".startswith(data):
        return None
    if not data.startswith(b"PROXY "):
        raise ValueError("the connection does not begin with one")
    end = data.find(b"\r\n", 0, MAX_V1_BYTES)
    if end < 0:
        if len(data) >= MAX_V1_BYTES:
            raise ValueError(f"the PROXY header is longer than {MAX_V1_BYTES} bytes")
        return None
    return _parse_v1(data[:end].decode("latin-1").split(" "), end + 2)


def _parse_v1(words: list[str], size: int) -> ProxyHeader:
    if words[1] == "UNKNOWN":
        return ProxyHeader(None, 0, size)
    if len(words) != 6 or words[1] not in ("TCP4", "TCP6"):
        raise ValueError("the PROXY header must be: PROXY TCP4|TCP6 address address port port")
    address = str(IPv4Address(words[2]) if words[1] == "TCP4" else IPv6Address(words[2]))
    port = int(words[4]) if words[4].isascii() and words[4].isdigit() else -1
    if not 0 <= port <= 65_535:
        raise ValueError("the port in the PROXY header is invalid")
    return ProxyHeader(address, port, size)


def _parse_v2(data: bytes) -> ProxyHeader | None:
    if len(data) < _START_V2:
        return None
    version, command = data[12] >> 4, data[12] & 15
    size = _START_V2 + int.from_bytes(data[14:16], "big")
    if version != 2 or command not in (_LOCAL_COMMAND, _PROXY_COMMAND):
        raise ValueError("the PROXY header has an unknown version or command")
    if size > MAX_V2_BYTES:
        raise ValueError(f"the PROXY header of {size} bytes is longer than {MAX_V2_BYTES}")
    if len(data) < size:
        return None
    family = data[13] >> 4
    if command == _LOCAL_COMMAND or family not in _ADDRESS_BYTES:
        return ProxyHeader(None, 0, size)
    # The source and destination addresses follow, and then their ports.
    width = _ADDRESS_BYTES[family]
    if size < _START_V2 + 2 * width + 4:
        raise ValueError("the PROXY header is too short for its addresses")
    raw = data[_START_V2 : _START_V2 + width]
    address = str(ip_address(raw))
    port_at = _START_V2 + 2 * width
    return ProxyHeader(address, int.from_bytes(data[port_at : port_at + 2], "big"), size)
