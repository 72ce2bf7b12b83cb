"""Long messages between machines arrive in pieces, each of which shows that their sender is alive."""

from __future__ import annotations

import pytest
import zmq

from connserver.transport import chunks as pieces_module
from connserver.transport import sockets
from connserver.transport.chunks import PIECE_BYTES, Joiner, split

LONG = bytes(range(256)) * 1_000


def test_pieces_of_several_senders_are_joined() -> None:
    joiner, pieces = Joiner(), list(split(LONG))
    assert max(map(len, pieces)) <= PIECE_BYTES
    for piece in pieces[:-1]:
        assert joiner.add((b"a",), piece) is None and joiner.add((b"b",), piece) is None
    assert joiner.add((b"a",), pieces[-1]) == joiner.add((b"b",), pieces[-1]) == LONG


def test_a_message_without_all_its_pieces_is_dropped() -> None:
    joiner, pieces = Joiner(), list(split(LONG))
    for lost in (0, 1, len(pieces) - 1):
        for piece in pieces[:lost] + pieces[lost + 1 :]:
            assert joiner.add((), piece) is None
        assert [joiner.add((), piece) for piece in pieces][-1] == LONG


def test_the_beginning_of_one_message_is_not_joined_with_the_end_of_another() -> None:
    joiner, pieces, others = Joiner(), list(split(LONG)), list(split(LONG[::-1]))
    for piece in pieces[:3] + others[3:]:
        assert joiner.add((), piece) is None


def test_pieces_of_another_size_than_they_say_are_dropped() -> None:
    head = next(split(LONG))[:9]
    for rest in (b"", b"\xff" * 8 + b"x", b"\0\0\0\0\xff\xff\xff\xffx", b"\0\0\0\0\0\1\0\0x"):
        assert Joiner().add((), head + rest) is None


def test_unfinished_messages_are_kept_up_to_a_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pieces_module, "UNFINISHED_BYTES", 3 * PIECE_BYTES)
    joiner, (first, second, *rest) = Joiner(), split(LONG[: 3 * PIECE_BYTES])
    for sender in (b"a", b"b", b"a", b"c", b"d"):
        joiner.add((sender,), first)
    assert [joiner.add((b"b",), piece) for piece in (second, *rest)][-1] is None, "not the oldest was dropped"
    assert [joiner.add((b"a",), piece) for piece in (second, *rest)][-1] == LONG[: 3 * PIECE_BYTES]


def test_a_socket_reports_what_arrives_of_a_long_message() -> None:
    context = sockets.context()
    with context:
        router = sockets.router(context)
        dealer = sockets.dealer(context, b"me", sockets.bind(router, "tcp://127.0.0.1:*"))
        heard: list[bytes] = []
        router.on_piece = lambda frames: heard.append(frames[0])
        assert dealer.poll(5_000, zmq.POLLOUT)
        for message in (LONG, b"short"):
            assert sockets.send(dealer, [b"topic", message]) is sockets.Sent.YES
        found = []
        while len(found) < 2 and router.poll(5_000):
            if (frames := sockets.receive(router)) is not None:
                found.append(frames)
        assert found == [[b"me", b"topic", LONG], [b"me", b"topic", b"short"]]
        assert heard == [b"me"] * (len(list(split(LONG))) - 1)
        dealer.close()
        router.close()
