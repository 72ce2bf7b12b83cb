"""The port of a domain accepts only TLS."""

from __future__ import annotations

import pytest

from connserver.limits import Limits
from gateway.connection.framer import NEEDS_TLS, Framer, ListenerSettings
from gateway.connection.frames import Close, Frames, StartTls
from tests.support.gateway_connection import UPGRADE

LOGIN = b'{"msg":"login","token":"secret"}\n'
PROXY = b"PROXY TCP4 203.0.113.7 10.0.0.1 4000 443\r\n"


def new_framer(**settings: bool) -> Framer:
    return Framer(ListenerSettings(limits=Limits(), tls=True, **settings), needs_tls=True)


@pytest.mark.parametrize("pieces", [[LOGIN], [UPGRADE], [b" ", LOGIN], [b"\x16", LOGIN], [PROXY + LOGIN]])
def test_plaintext_is_refused(pieces):
    framer = new_framer(proxy_protocol=pieces[0].startswith(PROXY))
    events = [event for piece in pieces for event in framer.feed(piece, 0.0)]
    assert isinstance(events[-1], Close) and not any(isinstance(event, Frames) for event in events)
    assert framer.is_closed and NEEDS_TLS.encode() in framer.close(events[-1].code, events[-1].reason)


def test_a_handshake_may_arrive_in_pieces():
    framer = new_framer()
    assert not framer.feed(b"\x16", 0.0)
    assert framer.feed(b"\x03\x01", 0.0) == [StartTls(b"\x16\x03\x01")]
    framer.start_tls("")
    assert isinstance(framer.feed(LOGIN, 0.0)[-1], Frames)
