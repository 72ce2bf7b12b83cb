"""Erasing users who take part in transactions, and what operators see of loans and waiters."""

from contextlib import ExitStack

import pytest

from connserver import Context, Object, Plugin, sensitive
from connserver.admin.objects import delete_object, get_object, list_objects
from connserver.protocol.ids import even_groups, format_oid, named_id
from partition.archive.in_flight import InFlight
from partition.objects.schema.kinds import NAME
from partition.sql_views.in_flight import calls_in
from tests.support.operator import operator
from tests.unit.partition.features.transactions import market
from tests.unit.partition.features.transactions.market import (
    SCRIPTS,
    check,
    lent,
    login_in,
    name_in,
    place_in,
    start,
)
from tests.unit.partition.features.transactions.snapshots import images_of

lockers = Plugin("lockers", "1.0")


@lockers.kind("locker")
class Locker(Object):
    gold: int = 5
    pin: str = sensitive("sesame")


@lockers.internal(create=True)
def set_pin(ctx: Context, me: Locker, pin: str = "sesame", number: int = 0):
    me.pin = pin


@lockers.on_delete
def clear_locker(ctx: Context, user: str):
    ctx.objects.delete(format_oid(named_id("user", user) ^ 1))


@pytest.fixture
def without_rooms(monkeypatch):
    """Let an erasure visit only the first group, so that it can overtake a loan to a held one."""
    monkeypatch.setattr("partition.features.sessions.erasures.PARTITIONS", 0)


def erase(world, user):
    group = world._cluster.groups[user.group]
    with group.event(world.now):
        group.session_services.erasures.begin(user.user)
    world._cluster.settle()


def erasures(world):
    return world._cluster.groups[0].session_services.erasures.describe("")


def kinds_with(world, text):
    return {image.kind for image in images_of(world) if text.encode() in image.data}


def locker_beside(world, user):
    oid = format_oid(named_id("user", user.user) ^ 1)
    world.overwrite(oid, "locker", 1, {NAME: "beside", "gold": 5, "pin": "sesame"})
    return oid


@pytest.mark.parametrize("restarts", [False, True])
def test_a_lent_user_is_erased_as_soon_as_the_loan_ends(without_rooms, restarts):
    world, ann, bob = start()
    world.put(ann, log=["a diary"])
    with lent(world, bob, ann):
        erase(world, ann)
        if restarts:
            world.restart(0)
        world.advance(0.1)
        assert "a transaction has borrowed" in erasures(world)[0].problem
    assert not erasures(world) and not kinds_with(world, "a diary") and world.fields(bob)["gold"] == 11


def test_a_flood_of_transactions_gets_no_loan_once_the_erasure_has_begun():
    world, ann, bob = start()
    eve, vault = login_in(world, ann.group, "eve"), name_in(world, bob.group, "vault")
    with world.hold(bob.group):
        for _ in range(10):
            eve.start("market.deposit", vault=vault, payer=ann)
        erase(world, ann)
        late = login_in(world, ann.group, "late").start("market.take", other=ann)
    assert late()["error"] == "not_found" and not erasures(world)
    assert list(world.all("vault").values()) == [{"gold": 1}]
    check(world)


def test_a_lent_avatar_is_deleted_with_its_user(without_rooms):
    world, ann, bob = start()
    hero = ann.world("land")
    place_in(world, hero, ann.group)
    with lent(world, bob, hero.me["id"]):
        erase(world, ann)
    assert not world.all("hero") and not kinds_with(world, ann.user)


@pytest.mark.parametrize("delete", [erase, lambda world, user: delete_object(operator(world), user.oid)])
def test_on_delete_waits_for_a_lent_object(without_rooms, delete):
    world, ann, bob = start(plugins=(market.plugin, lockers))
    with lent(world, bob, locker_beside(world, ann)):
        delete(world, ann)
        world.restart(0)
        world.advance(0.1)
        assert world.all("locker")
    assert not world.all("locker") and not erasures(world)


def test_operators_see_no_sensitive_value_in_copies_edits_or_waiters():
    world, ann, bob = start(plugins=(market.plugin, lockers))
    locker, admin = locker_beside(world, ann), operator(world)

    def check_hidden(secret, kinds):
        assert kinds_with(world, secret) >= kinds
        for image in images_of(world):
            assert secret not in repr(get_object(admin, format_oid(image.oid)))
        for kind in kinds:
            assert secret not in repr(list_objects(admin, kind=kind))
            assert not list_objects(admin, kind=kind, search=secret).rows

    SCRIPTS["run"] = lambda ctx, me, other: setattr(other, "pin", "edited")
    SCRIPTS["plain"] = lambda ctx, me: ctx.call(locker, set_pin, pin=sensitive("sesame"), number=sensitive(7))
    with ExitStack() as later:
        with world.hold(bob.group):
            bob.start("market.run", other=locker)
            ann.start("market.plain")
            check_hidden("sesame", {"cs.parcel", "cs.waiting"})
            assert [*calls_in(InFlight(images_of(world), even_groups(2)))] == [
                (locker, "lockers.set_pin", "{}")
            ]
            later.enter_context(world.hold(ann.group))
        check_hidden("edited", {"cs.parcel"})
