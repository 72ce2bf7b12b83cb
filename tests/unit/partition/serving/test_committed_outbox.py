"""Parcels are sent only after their number has committed."""

from partition.group.messaging.outbox import Outbox
from partition.serving.committed_outbox import CommittedParcels, ParcelsByGroup
from tests.unit.partition.worlds import Kept


def test_uncommitted_parcels_are_not_sent() -> None:
    outbox = Outbox(Kept().objects, 0)
    parcels = CommittedParcels(outbox)
    outbox.send(1, b"a")
    outbox.send(1, b"b")
    assert parcels.unconfirmed(1) == []
    leaving: ParcelsByGroup = {}
    parcels.release([(1, 1, b"a"), (2, 0, b"volatile")], 10, leaving)
    assert leaving == {1: [(1, b"a")], 2: [(0, b"volatile")]}
    assert parcels.unconfirmed(1) == [(1, b"a")] and parcels.unconfirmed(2) == []


def test_parcels_in_the_loaded_state_have_committed() -> None:
    outbox = Outbox(Kept().objects, 0)
    outbox.send(1, b"a")
    assert CommittedParcels(outbox).unconfirmed(1) == [(1, b"a")]


def test_renumbered_parcels_are_not_sent_under_their_old_number() -> None:
    outbox = Outbox(Kept().objects, 0)
    parcels = CommittedParcels(outbox)
    outbox.send(1, b"a")
    parcels.cursor_received(1, cursor=5, head=10)
    assert outbox.unconfirmed() == [(1, 6, b"a")]
    assert parcels.unconfirmed(1) == [], "the entry with the new number has not committed"
    leaving: ParcelsByGroup = {}
    parcels.release([(1, 1, b"a")], 10, leaving)
    assert leaving == {}
    parcels.release([(1, 6, b"a")], 11, leaving)
    assert leaving == {1: [(6, b"a")]} and parcels.unconfirmed(1) == [(6, b"a")]
    parcels.check_invariants()
