"""Messages between processes: encoding, decoding and invalid bytes."""

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from connserver.cluster.codec import decode, encode
from connserver.cluster.messages import Entry, GatewayReport, Image, OutboxBatch, OutputBatch, StreamAck
from connserver.errors import WireError


def test_nested_records_survive_encoding() -> None:
    entry = Entry(
        [Image(1, "player", 2, b"x"), Image(2, "player", 2, None)],
        [OutputBatch(7, [[1, 2], [3]], [1, 0], [0, 5], [b"a", b"b"])],
    )
    assert decode(encode(entry)) == entry


def test_an_integer_is_accepted_as_a_float() -> None:
    report = GatewayReport("gw-n1-0", 1, "127.0.0.1:9000", 3, messages_per_s=0)
    assert decode(encode(report)) == report


@pytest.mark.parametrize(
    ("data", "what"),
    [
        (b"", "wire version is missing"),
        (b"\x02\x91\x01", "wire version is 2"),
        (b"\x01", "truncated"),
        (b"\x01\xc1", "malformed"),
        (b"\x01" + msgpack.packb({}), "Expected `array`"),
        (b"\x01" + msgpack.packb([]), "at least length 1"),
        (b"\x01" + msgpack.packb([999]), "Invalid value 999"),
        (b"\x01" + msgpack.packb([13, 1]), "Requests: Expected `array` of at least length 8, got 2"),
        (
            b"\x01" + msgpack.packb([13, 1, 1, 1, [1], [0], [1], ["text"]]),
            "Requests: Expected `bytes`, got `str` - at `bodies...`",
        ),
        (b"\x01" + msgpack.packb([13, 1, 1, 1, [True], [0], [1], [b""]]), "got `bool` - at `connections"),
        (b"\x01" + msgpack.packb([43, "h", [[1]], {}]), "ProcessTable: Expected `array` .* at `processes"),
        (b"\x01" + b"\x91" * 2000, "Expected `int`, got `array`"),
        (b"\x01" + b"\x94\x33\x01" + b"\x91" * 20_000, "recursion|truncated"),  # 3.14 nests deeper
        (b"\x01\x92\x29\x81\x91\x01\x02", "Expected `str`, got `object`"),
    ],
)
def test_invalid_messages_are_refused_with_a_reason(data: bytes, what: str) -> None:
    with pytest.raises(WireError, match=what):
        decode(data)


@given(st.binary(max_size=200))
def test_arbitrary_bytes_are_a_message_or_a_wire_error(data: bytes) -> None:
    try:
        decode(b"\x01" + data)
    except WireError:
        pass


def test_messages_of_other_releases_can_be_read() -> None:
    newer = msgpack.packb([17, 5, 6, "a later field"])
    assert decode(b"\x01" + newer) == StreamAck(5, 6)
    older = msgpack.packb([15, 1, 2, 3, 4, [], []])
    assert decode(b"\x01" + older) == OutboxBatch(1, 2, 3, 4, [], [], round=0)
