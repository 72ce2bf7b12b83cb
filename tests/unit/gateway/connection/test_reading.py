"""Ids of clients whose encoding has no integers."""

from __future__ import annotations

import pytest

from connserver.errors import ClientError
from connserver.limits import Limits
from connserver.protocol.encodings import Encoding, encode
from gateway.connection import replies
from gateway.connection.reading import read_message
from partition.messages.pending_requests import request_key

LIMITS = Limits()


def read(encoding: Encoding, text: str) -> object:
    payload = encode(encoding, {"msg": "ping", "id": text, "n": "7"})
    message = read_message(encoding, payload, LIMITS)
    assert message["n"] == "7", "only the id has a type of its own"
    shown = read_message(encoding, encode(encoding, message), LIMITS)
    assert shown == message
    return message["id"]


@pytest.mark.parametrize("encoding", [Encoding.CLASSIC, Encoding.XML])
@pytest.mark.parametrize("number", [0, 1, -1, 42, 2**53 - 1, 1 - 2**53, 0.0, -0.0, 7.0, 2.0**53 - 1])
def test_an_id_written_like_an_integer_becomes_one(encoding: Encoding, number: float) -> None:
    found = read(encoding, str(number))
    assert found == number and type(found) is type(number)


@pytest.mark.parametrize("encoding", [Encoding.CLASSIC, Encoding.XML])
@pytest.mark.parametrize(
    "text", ["", "01", "+1", "-0", "1.5", "01.0", "1e3", " 1", "1\n", "٣", str(2**53), str(2.0**53), "x"]
)
def test_other_ids_stay_strings(encoding: Encoding, text: str) -> None:
    assert read(encoding, text) == text


@pytest.mark.parametrize(
    "number",
    [b"\x07", b"\xcf" + bytes(7) + b"\x07", b"\xca\x40\xe0\0\0", b"\xcb\x40\x1c" + bytes(6)],
    ids=["fixint", "uint64", "float32", "float64"],
)
def test_every_number_of_msgpack_can_be_an_integer(number: bytes) -> None:
    message = read_message(Encoding.MSGPACK, b"\x82\xa3msg\xa4ping\xa2id" + number, LIMITS)
    assert request_key(message["id"], (1, 2, 3)) == 7 and replies.integer_argument(message, "id", 0) == 7


@pytest.mark.parametrize("encoding", [Encoding.CLASSIC, Encoding.XML, Encoding.JSON])
def test_a_message_may_begin_with_a_byte_order_mark(encoding: Encoding) -> None:
    payload = b"\xef\xbb\xbf" + encode(encoding, {"msg": "ping", "text": "é"})
    assert read_message(encoding, payload, LIMITS) == {"msg": "ping", "text": "é"}
    with pytest.raises(ClientError):
        read_message(encoding, payload[:3] * 2 + payload, LIMITS)


@pytest.mark.parametrize("encoding", [Encoding.JSON, Encoding.MSGPACK])
def test_ids_keep_their_type_in_typed_encodings(encoding: Encoding) -> None:
    assert read(encoding, "42") == "42"
