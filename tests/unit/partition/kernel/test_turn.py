"""Turns: what belongs in the entry, and when a barrier is needed."""

import pytest

from connserver.cluster.messages import AdminReply, Image, OutputBatch, OutputKind
from partition.kernel.turn import Turn, TurnBuilder, without_volatile

IMAGE = Image(5, "thing", 1, b"\x80")
REPLY, EVENT, VOLATILE = OutputKind.REPLY, OutputKind.EVENT, OutputKind.VOLATILE


def test_an_entry_has_the_outputs_that_must_not_be_lost() -> None:
    turn = TurnBuilder()
    turn.image(IMAGE)
    turn.output(70, [1], EVENT, b"event")
    turn.output(70, [1, 2], VOLATILE, b"state")
    turn.output(70, [2], REPLY, b"reply", 9)
    turn.output(71, [1], VOLATILE, b"state")
    done = turn.finish()
    assert done.entry is not None
    assert done.entry.outputs == [OutputBatch(70, [[1], [2]], [1, 0], [0, 9], [b"event", b"reply"])]
    assert [batch.bodies for batch in done.outputs] == [[b"event", b"state", b"reply"], [b"state"]]


def test_a_batch_without_anything_volatile_is_kept_as_it_is() -> None:
    batch = OutputBatch(70, [[1]], [0], [1], [b"reply"])
    assert without_volatile(batch) is batch


@pytest.mark.parametrize(
    ("turn", "tells"),
    [
        (Turn(), False),
        (Turn(confirmations=[(1, 2)], outbox_messages=[(1, 0, b"")]), False),
        (Turn(outputs=[OutputBatch(70, [[1]], [4], [0], [b""])]), False),
        (Turn(outputs=[OutputBatch(70, [[1], [1]], [4, 1], [0, 0], [b"", b""])]), True),
        (Turn(replies=[AdminReply(1, None, "")]), True),
    ],
)
def test_only_turns_that_send_state_need_a_barrier(turn: Turn, tells: bool) -> None:
    assert turn.needs_barrier is tells


def test_a_reply_that_reveals_no_state_needs_no_barrier() -> None:
    turn = TurnBuilder()
    turn.output(70, [1], REPLY, b"received", 9, reads=False)
    turn.output(70, [1], VOLATILE, b"state")
    assert not turn.finish().needs_barrier
    turn.output(70, [1], REPLY, b"received", 9, reads=False)
    turn.output(70, [2], REPLY, b"value", 10)
    assert turn.finish().needs_barrier


def test_the_size_of_a_turn_grows_and_is_reset() -> None:
    turn = TurnBuilder()
    turn.image(Image(5, "thing", 1, bytes(1000)))
    turn.output(70, [1], EVENT, bytes(500))
    assert 1500 <= turn.size < 2000
    turn.finish()
    assert turn.size == 0 and turn.finish().empty


def test_a_turn_with_a_reply_to_an_administrator_is_not_empty() -> None:
    assert not Turn(replies=[AdminReply(1, None, "")]).empty
