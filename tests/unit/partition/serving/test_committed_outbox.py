"""Outbox messages are sent only after their number has committed."""

from partition.kernel.outbox import Outbox
from partition.serving.committed_outbox import CommittedOutbox, OutboxByGroup
from tests.unit.partition.worlds import Kept


def test_uncommitted_outbox_messages_are_not_sent() -> None:
    outbox = Outbox(Kept().objects, 0, {}.get)
    outbox_messages = CommittedOutbox(outbox)
    outbox.send(1, b"a")
    outbox.send(1, b"b")
    assert outbox_messages.unconfirmed(1) == []
    leaving: OutboxByGroup = {}
    outbox_messages.release([(1, 1, b"a"), (2, 0, b"volatile")], 10, leaving)
    assert leaving == {1: [(1, b"a")], 2: [(0, b"volatile")]}
    assert outbox_messages.unconfirmed(1) == [(1, b"a")] and outbox_messages.unconfirmed(2) == []


def test_loaded_messages_have_committed_but_not_those_sent_while_loading() -> None:
    objects = Kept().objects
    Outbox(objects, 0, {}.get).send(1, b"a")
    outbox = Outbox(objects, 0, {}.get)
    outbox.load()
    outbox.send(1, b"b")
    assert CommittedOutbox(outbox).unconfirmed(1) == [(1, b"a")]


def test_renumbered_outbox_messages_are_not_sent_under_their_old_number() -> None:
    outbox = Outbox(Kept().objects, 0, {}.get)
    outbox_messages = CommittedOutbox(outbox)
    outbox.send(1, b"a")
    outbox_messages.cursor_received(1, cursor=5, head=10)
    assert outbox.unconfirmed() == [(1, 6, b"a")]
    assert outbox_messages.unconfirmed(1) == [], "the entry with the new number has not committed"
    leaving: OutboxByGroup = {}
    outbox_messages.release([(1, 1, b"a")], 10, leaving)
    assert leaving == {}
    outbox_messages.release([(1, 6, b"a")], 11, leaving)
    assert leaving == {1: [(6, b"a")]} and outbox_messages.unconfirmed(1) == [(6, b"a")]
    outbox_messages.check_invariants()
