"""Long messages between machines arrive in chunks, each of which shows that their sender is alive."""

from __future__ import annotations

import pytest
import zmq

from connserver.transport import chunks as chunks_module
from connserver.transport import sockets
from connserver.transport.chunks import CHUNK_BYTES, Reassembler, split

LONG = bytes(range(256)) * 1_000


def test_chunks_of_several_senders_are_reassembled() -> None:
    reassembler, chunks = Reassembler(), list(split(LONG))
    assert max(map(len, chunks)) <= CHUNK_BYTES
    for chunk in chunks[:-1]:
        assert reassembler.add((b"a",), chunk) is None and reassembler.add((b"b",), chunk) is None
    assert reassembler.add((b"a",), chunks[-1]) == reassembler.add((b"b",), chunks[-1]) == LONG


def test_a_message_with_a_missing_chunk_is_dropped() -> None:
    reassembler, chunks = Reassembler(), list(split(LONG))
    for lost in (0, 1, len(chunks) - 1):
        for chunk in chunks[:lost] + chunks[lost + 1 :]:
            assert reassembler.add((), chunk) is None
        assert [reassembler.add((), chunk) for chunk in chunks][-1] == LONG


def test_the_beginning_of_one_message_is_not_joined_with_the_end_of_another() -> None:
    reassembler, chunks, others = Reassembler(), list(split(LONG)), list(split(LONG[::-1]))
    for chunk in chunks[:3] + others[3:]:
        assert reassembler.add((), chunk) is None


def test_chunks_of_the_wrong_size_are_dropped() -> None:
    head = next(split(LONG))[:9]
    for rest in (b"", b"\xff" * 8 + b"x", b"\0\0\0\0\xff\xff\xff\xffx", b"\0\0\0\0\0\1\0\0x"):
        assert Reassembler().add((), head + rest) is None


def test_the_buffer_of_partial_messages_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chunks_module, "MAX_PARTIAL_BYTES", 3 * CHUNK_BYTES)
    reassembler, (first, second, *rest) = Reassembler(), split(LONG[: 3 * CHUNK_BYTES])
    for sender in (b"a", b"b", b"a", b"c", b"d"):
        reassembler.add((sender,), first)
    assert [reassembler.add((b"b",), chunk) for chunk in (second, *rest)][-1] is None, (
        "not the oldest was dropped"
    )
    assert [reassembler.add((b"a",), chunk) for chunk in (second, *rest)][-1] == LONG[: 3 * CHUNK_BYTES]


def test_a_socket_reports_each_chunk_of_a_large_message() -> None:
    context = sockets.context()
    with context:
        router = sockets.router(context)
        dealer = sockets.dealer(context, b"me", sockets.bind(router, "tcp://127.0.0.1:*"))
        heard: list[bytes] = []
        router.on_chunk = lambda frames: heard.append(frames[0])
        assert dealer.poll(5_000, zmq.POLLOUT)
        for message in (LONG, b"short"):
            assert sockets.send(dealer, [b"topic", message]) is sockets.SendResult.YES
        found = []
        while len(found) < 2 and router.poll(5_000):
            if (frames := sockets.receive(router)) is not None:
                found.append(frames)
        assert found == [[b"me", b"topic", LONG], [b"me", b"topic", b"short"]]
        assert heard == [b"me"] * (len(list(split(LONG))) - 1)
        dealer.close()
        router.close()
