"""Outbox messages take effect exactly once, despite loss, duplication and failovers."""

import random

import pytest

from partition.kernel.outbox import OUTBOX_MESSAGE, Outbox
from tests.unit.partition.worlds import Kept


class Side:
    """One group: its outbox, and the messages that it has executed."""

    def __init__(self, partition: int) -> None:
        self.partition = partition
        self.kept = Kept()
        self.outbox = Outbox(self.kept.objects, partition, {}.get)
        self.effects: list[bytes] = []

    def reload(self) -> None:
        self.kept = self.kept.reopen()
        self.outbox = Outbox(self.kept.objects, self.partition, {}.get)
        self.outbox.load()


@pytest.mark.parametrize("seed", range(40))
def test_each_message_takes_effect_once_and_in_order(seed: int) -> None:
    dice = random.Random(seed)
    source, target = Side(0), Side(30000)
    for number in range(60):
        source.outbox.send(1, b"%d" % number)
        if dice.random() < 0.3:
            source.reload()
        if dice.random() < 0.3:
            target.reload()
        _exchange(source, target, dice, loss=0.5)
    _exchange(source, target, dice, loss=0.0)
    assert target.effects == [b"%d" % number for number in range(60)]
    assert source.outbox.unconfirmed() == []
    for side in (source, target):
        side.outbox.check_invariants()


def _exchange(source: Side, target: Side, dice: random.Random, loss: float) -> None:
    for _, number, body in source.outbox.unconfirmed():
        if dice.random() >= loss and target.outbox.accept(0, number):
            target.effects.append(body)
    for _, upto in target.kept.turn.finish().confirmations:
        if dice.random() >= loss:
            source.outbox.confirmed(1, upto)


def test_only_the_next_number_is_accepted() -> None:
    target = Side(0)
    assert not target.outbox.accept(5, 2)
    assert target.outbox.accept(5, 1)
    assert not target.outbox.accept(5, 1)
    assert target.outbox.accept(5, 2)
    assert target.kept.turn.finish().confirmations == [(5, 2)]


def test_a_target_that_lost_its_cursor_continues_with_the_next_message() -> None:
    source, target = Side(0), Side(1)
    for number in range(1, 6):
        source.outbox.send(1, b"%d" % number)
        assert target.outbox.accept(0, number)
    source.outbox.confirmed(1, 5)
    loaded = Side(1)  # nothing was archived
    source.outbox.send(1, b"6")
    ((_, first, _),) = source.outbox.unconfirmed()
    assert loaded.outbox.skip_forgotten(0, first) == 5
    assert loaded.outbox.accept(0, 6)
    assert loaded.outbox.skip_forgotten(0, 1) == 0
    assert not loaded.outbox.accept(0, 8)


def test_a_source_that_lost_its_last_messages_does_not_reuse_their_numbers() -> None:
    source, target = Side(0), Side(1)
    source.outbox.send(1, b"1")
    source.reload()  # what followed was not archived
    assert all(target.outbox.accept(0, number) for number in range(1, 5))
    source.outbox.send(1, b"new")
    source.kept.turn.finish()
    assert source.outbox.synchronize(1, target.outbox.cursor(0))
    assert source.outbox.unconfirmed() == [(1, 5, b"new")]
    assert source.kept.turn.finish().outbox_messages == [(1, 5, b"new")], "it leaves under its new number"
    assert target.outbox.accept(0, 5)
    assert not source.outbox.synchronize(1, 5)
    assert source.outbox.unconfirmed() == []
    source.outbox.send(1, b"newer")
    assert source.outbox.unconfirmed() == [(1, 6, b"newer")]
    source.outbox.check_invariants()


def test_messages_are_resent_by_number_whatever_the_order_of_their_object_ids() -> None:
    source = Side(0)
    objects = source.kept.objects
    for number in (1, 2, 3):
        source.outbox.send(1, b"%d" % number)
    oids, messages = zip(*objects.of_kind(OUTBOX_MESSAGE), strict=True)
    for oid, message in zip(oids, reversed(messages), strict=True):
        objects.write(oid, OUTBOX_MESSAGE, message)
    source.reload()
    assert source.outbox.unconfirmed() == [(1, 1, b"1"), (1, 2, b"2"), (1, 3, b"3")]
