"""Output for clients with small buffers: they get everything, and never more than they have room for."""

from __future__ import annotations

import json
import random

import pytest

from connserver.protocol.encodings import Encoding, encode
from connserver.protocol.model import unpack_trusted
from gateway.connection.window import LAST, MIN_WINDOW_BYTES, MORE, READ, Window, numbered


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(("is_text", "rounds"), [(True, 15), (True, 60), (False, 60)])
def test_a_small_buffer_gets_every_message_and_never_overflows(is_text: bool, rounds: int) -> None:
    chance = random.Random(7)
    samples = [[b"{" + ("ä€" * pairs)[start:].encode() for start in (0, 1)] for pairs in (1, 900, 30_000)]
    for _ in range(rounds):
        size = chance.choice([0, MIN_WINDOW_BYTES, 40_000])
        room = max(size, MIN_WINDOW_BYTES)
        window = Window(size, is_text=is_text)
        sent: list[bytes] = []
        received: list[bytes] = []
        buffer: list[bytes] = []
        part = b""
        while len(sent) < 40 or window.is_full or buffer:
            messages: list[bytes] = []
            if len(sent) < 40:
                count = chance.randrange(3)
                messages = [chance.choice(chance.choice(samples)) for _ in range(count)]
            sent += messages
            buffer += window.frames(messages)
            window.check_invariants()
            assert sum(len(frame) for frame in buffer if frame != READ) <= room
            for frame in buffer[: chance.randrange(len(buffer) + 1)]:
                buffer.pop(0)
                if is_text:
                    frame.decode()
                if frame == READ:
                    window.answered()
                elif frame[:1] == MORE:
                    part += frame[1:]
                elif frame[:1] == LAST:
                    received.append(part + frame[1:])
                    part = b""
                else:
                    received.append(frame)
        assert received == sent


@pytest.mark.parametrize("fields", [1, 14, 15, 16, 40])
@pytest.mark.parametrize("number", [1, 127, 65_535, 65_536])
def test_a_number_is_one_more_field(fields: int, number: int) -> None:
    message = {"msg": "x", **{f"f{index}": index for index in range(fields - 1)}}
    expected = {"#": number, **message}
    assert json.loads(numbered(encode(Encoding.JSON, message), number, Encoding.JSON)) == expected
    packed = numbered(encode(Encoding.MSGPACK, message), number, Encoding.MSGPACK)
    import msgpack

    assert msgpack.unpackb(packed) == expected
    assert unpack_trusted(encode(Encoding.MSGPACK, message)) == message
    classic = encode(Encoding.CLASSIC, message)
    assert numbered(classic, number, Encoding.CLASSIC) == classic
