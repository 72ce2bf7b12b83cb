"""A client with flow control gets the messages that its window holds back before it is kicked."""

from __future__ import annotations

import pytest
from websockets.frames import Close, Frame, Opcode

from connserver.protocol.close_codes import CloseCode
from gateway.connection.client_protocol import CLOSE_TIMEOUT_S, ELSEWHERE, ClientProtocol
from gateway.connection.effects import CloseConnection
from tests.support.gateway_connection import REQUEST_FRAME, UPGRADE, Clock, Wire, connected, fake_gateway

ACK = Frame(Opcode.TEXT, b"?").serialize(mask=True)


def close_frame(code: int) -> bytes:
    return Frame(Opcode.CLOSE, Close(code, "bye").serialize()).serialize(mask=False)


def closed_with_a_full_window(code: int) -> tuple[ClientProtocol, Wire]:
    wire = Wire()
    client = connected(fake_gateway(Clock()), wire)
    client.data_received(UPGRADE)
    client.data_received(Frame(Opcode.TEXT, b'{"msg":"hello","unread_bytes":16384}').serialize(mask=True))
    client.writer.send({"msg": "state", "text": "x" * 20_000})
    client.writer.send({"msg": "reason"})
    client.close(CloseConnection(code, "bye", send_goodbye=True))
    return client, wire


@pytest.mark.parametrize("code", [CloseCode.KICKED, CloseCode.REPLACED])
def test_the_close_follows_the_last_message(code: int) -> None:
    client, wire = closed_with_a_full_window(code)
    client.data_received(REQUEST_FRAME)
    assert b"reason" not in wire.written and not client.machine.backlog
    client.data_received(ACK * 3)
    assert wire.written.endswith(b'{"msg":"reason"}' + close_frame(code))


@pytest.mark.parametrize("cause", ["timeout", "drain", "flood"])
def test_a_client_that_does_not_acknowledge_still_gets_the_close_code(cause: str) -> None:
    client, wire = closed_with_a_full_window(CloseCode.KICKED)
    if cause == "timeout":
        client.check_deadlines(CLOSE_TIMEOUT_S)
    elif cause == "drain":
        client.leave(ELSEWHERE, at_once=False)
    else:
        client.data_received(REQUEST_FRAME * 1000)
    assert wire.written.endswith(close_frame(CloseCode.KICKED))
    client.check_deadlines(2 * CLOSE_TIMEOUT_S)
    assert not wire.is_open


def test_a_client_that_can_resume_is_not_kept_waiting() -> None:
    _, wire = closed_with_a_full_window(CloseCode.RECONNECT)
    assert wire.written.endswith(close_frame(CloseCode.RECONNECT))
