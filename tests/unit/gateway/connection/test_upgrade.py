"""The fast path of the handshake: what it accepts, the library accepts, too, with the same answer."""

from __future__ import annotations

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from websockets.http11 import Request
from websockets.protocol import OPEN
from websockets.server import ServerProtocol

from gateway.connection.upgrade import accepted, chosen_subprotocol, parse_typical_request
from gateway.connection.websocket import SUBPROTOCOLS

HEAD = (
    b"GET /play?room=a HTTP/1.1\r\nHost: game.example\r\nUpgrade: websocket\r\n"
    b"Connection: keep-alive, Upgrade\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt, connserver.v1.json\r\n\r\n"
)
PARTS = [
    b"\r\n",
    b"\n",
    b":",
    b" ",
    b",",
    b"\t",
    b"=",
    b"\x80",
    b"\0",
    b"GET",
    b"Upgrade",
    b"13",
    b"x: y\r\n",
]


def test_the_usual_request_takes_the_fast_path() -> None:
    headers = parse_typical_request(HEAD)
    assert headers is not None and headers[b"host"] == b"game.example"
    assert chosen_subprotocol(headers, SUBPROTOCOLS) == "connserver.v1.json"


@pytest.mark.slow
@settings(max_examples=300)
@example(at=HEAD.index(b"Host"), gone=0, new=b"Upgrade: h2c\r\n")
@example(at=HEAD.index(b"Host"), gone=0, new=b"Sec-WebSocket-Version: 13\r\n")
@example(at=HEAD.index(b"ZSBu"), gone=4, new=b"")
@example(at=HEAD.index(b"ZSBu"), gone=1, new=b" ")
@example(at=HEAD.index(b"Q=="), gone=1, new=b"R")
@given(at=st.integers(0, len(HEAD)), gone=st.integers(0, 8), new=st.sampled_from([b"", *PARTS]))
def test_it_accepts_nothing_that_the_library_refuses(at: int, gone: int, new: bytes) -> None:
    head = HEAD[:at] + new + HEAD[at + gone :]
    headers = parse_typical_request(head)
    if headers is None:
        return
    subprotocol = chosen_subprotocol(headers, SUBPROTOCOLS)
    if subprotocol is None and b"sec-websocket-protocol" in headers:
        return  # left to the library
    library = ServerProtocol(subprotocols=SUBPROTOCOLS if subprotocol else None)
    library.receive_data(head)
    (request,) = library.events_received()
    assert isinstance(request, Request)
    library.send_response(library.accept(request))
    assert library.state is OPEN and library.subprotocol == subprotocol
    lines = b"".join(library.data_to_send()).split(b"\r\n")
    assert sorted(line for line in lines if not line.startswith(b"Date:")) == sorted(
        accepted(headers, subprotocol).split(b"\r\n")
    )
