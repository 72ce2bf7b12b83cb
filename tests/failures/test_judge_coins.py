"""The judge with artificial transcripts of coins and registers."""

from __future__ import annotations

import pytest

from tests.failures.fake_transcripts import TranscriptBuilder, kinds
from tests.failures.judge import Judgement
from tests.failures.transcript import Part
from tests.failures.wire import CLASSIC, JSON
from tests.failures.workloads import AUDITOR


@pytest.mark.parametrize(
    ("ann", "bob", "found"),
    [
        ("2", "1", set()),
        ("2", "1 3", set()),  # the third one was made, although there was no reply
        ("2", "", {"lost"}),
        ("2 1", "1", {"doubled"}),
        ("2 1 1", "", {"doubled"}),
        ("2 1", "4", {"doubled"}),  # refused
    ],
)
def test_coin_verdicts(ann: str, bob: str, found: set[str]) -> None:
    """Ann makes coins and gives them to Bob."""
    fake = TranscriptBuilder(
        Part(0, "ann", "payer", JSON, others=("bob",)),
        Part(1, "bob", "payer", CLASSIC, others=("ann",)),
        Part(2, "ann", AUDITOR, JSON),
        Part(3, "bob", AUDITOR, JSON),
    )
    for number in (1, 2):
        fake.done(number, 0, number, "coin.make", {"item": number}, {})
    fake.sent(3, 0, 3, "coin.make", item=3)
    fake.sent(4, 0, 4, "coin.make", item=4)
    fake.refused(4.1, 0, 4, "coin.make", "overloaded")
    fake.done(5, 0, 5, "coin.give", {"to": "bob"}, {})
    fake.done(5, 1, 1, "coin.give", {"to": "ann"}, {})
    for client, coins in ((2, ann), (3, bob)):
        fake.done(9, client, 1, "coin.show", {}, {"items": coins})
    assert kinds(fake.verdict()) == found


def register(*, read: int, swapped: int, final: int) -> Judgement:
    """A write of 7, then a read, then a compare-and-set of 7 by 8, then one without a reply."""
    cell = {"cell": "ann.0"}
    fake = TranscriptBuilder(
        Part(0, "ann", "keeper", JSON), Part(1, "ann", "looker", CLASSIC), Part(2, "ann", AUDITOR, JSON)
    )
    fake.done(1, 0, 1, "cell.write", {**cell, "item": 7}, {**cell, "value": 7})
    fake.done(2, 1, 1, "cell.read", cell, {**cell, "value": read})
    swap = {**cell, "to": "ann", "expected": 7, "item": 8}
    fake.done(3, 0, 2, "cell.swap", swap, {**cell, "value": swapped})
    fake.sent(4, 0, 3, "cell.swap", **{**cell, "to": "ann", "expected": 8, "item": 9})
    fake.done(9, 2, 1, "cell.read", cell, {**cell, "value": final})
    return fake.verdict()


def test_register_verdicts() -> None:
    assert register(read=7, swapped=8, final=8).good
    assert register(read=7, swapped=8, final=9).good, "without a reply, it may have happened"
    assert kinds(register(read=0, swapped=8, final=8)) == {"impossible"}, "a stale read"
    assert kinds(register(read=7, swapped=7, final=7)) == {"impossible"}, "it found 7 and did not replace it"
    assert kinds(register(read=7, swapped=8, final=7)) == {"impossible"}, "a lost write"
