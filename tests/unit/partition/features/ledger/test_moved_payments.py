"""A payment that was given to another player counts once, across restores and new code."""

import pytest

from connserver.cluster.admin_api.ledger import AssignPayment
from connserver.cluster.admin_api.objects import RetryCall
from connserver.cluster.admin_api.players import EraseUser
from connserver.protocol.ids import even_groups
from partition.features.ledger.entries import Entry, entries_in
from partition.features.ledger.merging import Merge
from tests.unit.partition.features.ledger.game import Shop


def test_a_payment_stays_with_the_player_who_has_a_part_of_it_in_the_backup() -> None:
    shop = Shop()
    before = shop.world.backup()
    shop.is_till_open = False
    shop.pay("p1", till=True)
    half_delivered = shop.world.backup()
    shop.is_till_open = True
    shop.world.restore(before)
    shop.on_parked(AssignPayment, user="bob")
    shop.world.restore(half_delivered)
    assert (shop.orders(), shop.orders("bob"), shop.world.parked) == (["p1"], [], [])
    assert [till["orders"] for till in shop.world.all("till").values()] == [["p1"]]


@pytest.mark.parametrize("was_moved_again", [False, True])
def test_only_the_backups_call_continues_a_move_that_is_in_flight(was_moved_again: bool) -> None:
    backup = [Entry(key=1, at=1, state="moved", successor=2).image(16)]
    later = [*backup]
    if was_moved_again:
        later += [Entry(key=2, at=1, state="moved", successor=3).image(32), Entry(key=3, at=1).image(48)]
    changes = Merge.of(backup, later, []).changes(even_groups(1))
    states = {entry.key: entry.state for _, entry in entries_in(changes)}
    assert states == ({3: "moved"} if was_moved_again else {})


def test_a_move_counts_although_only_the_receivers_group_has_archived_it() -> None:
    shop = Shop()
    shop.pay("p1", "ghost")
    backup = ledger_of(shop)
    shop.on_parked(AssignPayment, user="bob")
    received = [entry.image(oid) for oid, entry in entries_in(ledger_of(shop)) if entry.name == "bob"]
    changes = Merge.of(backup, [*backup, *received], []).changes(even_groups(1))
    assert {entry.name: entry.state for _, entry in entries_in(changes)} == {
        "ghost": "moved",
        "bob": "pending",
    }


@pytest.mark.parametrize("receivers", [["bob"], ["nobody", "bob"]])
def test_the_key_of_an_assigned_payment_stays_used_although_its_entry_is_lost(receivers: list[str]) -> None:
    shop = Shop()
    backup = shop.world.backup()
    shop.pay("p1", "ghost")
    for receiver in receivers:
        shop.on_parked(AssignPayment, user=receiver)
    for group in shop.cluster.groups:  # only bob's entry has reached the archive
        with group.event(shop.cluster.now):
            for oid, entry in list(entries_in(group.store)):
                if entry.name != "bob":
                    group.core.ledger.delete(oid)
    for _ in range(2):
        shop.world.restore(backup)
        shop.world.login("ghost")
        assert (shop.pay("p1", "ghost"), shop.orders("ghost"), shop.orders("bob")) == (204, [], ["p1"])
        assert not shop.world.parked


def test_an_interrupted_move_is_listed_under_an_entry_that_has_the_request() -> None:
    later = [
        Entry(key=1, at=1, state="moved", successor=2).image(16),
        Entry(key=2, at=1, state="moved", successor=3, packed=b"request").image(32),
    ]
    changes = Merge.of([], later, []).changes(even_groups(1))
    assert {entry.key: entry.state for _, entry in entries_in(changes)} == {1: "moved", 2: "failed"}


def ledger_of(shop: Shop) -> list:
    return [image for group in shop.world.backup().images for image in group]


def test_the_retry_of_a_rejected_request_does_not_take_back_an_assignment() -> None:
    shop = Shop()
    shop.pay("p1", None, buyer="ghost")
    shop.player_field = "buyer"
    shop.pay("p1", None, buyer="ghost")
    shop.on_parked(AssignPayment, [row.user for row in shop.world.parked].index("ghost"), user="bob")
    shop.world.login("ghost")
    shop.on_parked(RetryCall)
    assert (shop.orders("bob"), shop.orders("ghost"), shop.world.parked) == (["p1"], [], [])


def test_a_backups_unfinished_erasure_leaves_a_later_payment_assignable() -> None:
    shop = Shop()
    with shop.world.faults(errors=1.0, only="game.mod.clean") as injected:
        shop.on_user(EraseUser, "annabel")
    assert injected
    backup = shop.world.backup()
    shop.world.advance(120)
    assert shop.pay("p1") == 404
    shop.world.restore(backup)
    shop.world.advance(120)
    shop.on_parked(AssignPayment, user="bob")
    assert shop.orders("bob") == ["p1"]
