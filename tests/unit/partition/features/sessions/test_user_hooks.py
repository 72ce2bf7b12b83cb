"""Guards, and the handlers for payments, changed profiles and deleted users."""

import json
from typing import Any

import pytest

from connserver import (
    Context,
    HttpRequest,
    Member,
    Object,
    Plugin,
    Refused,
    Reply,
    Result,
    RoomObject,
    method,
)
from partition.testing import TestWorld


def game() -> Plugin:
    plugin = Plugin("game", "1.0")

    @plugin.kind("player")
    class Player(Object):
        quiet: bool = False
        gold: int = 0
        payments: int = 0
        title: str = ""
        copied_title: str = ""

    @plugin.guard("speech")
    def must_be_quiet(ctx: Context, me: Player, loudness: int = 1) -> None:
        if me.quiet and loudness:
            raise Refused("quiet")

    @plugin.guard("careless")
    def writes(ctx: Context, me: Player) -> None:
        me.gold += 1

    @plugin.method("game.careless", guard="careless")
    def careless(ctx: Context, me: Player) -> None:
        pass

    @plugin.method("game.shout", guard="speech")
    def shout(ctx: Context, me: Player) -> None:
        pass

    @plugin.method("game.speak")
    def speak(ctx: Context, me: Player, loudness: int) -> None:
        ctx.check("speech", me, loudness=loudness, ignored=True)

    @plugin.room("table")
    class Table(RoomObject):
        @method("table.say", guard="speech")
        def say(self, ctx: Context, member: Member) -> None:
            pass

    @plugin.internal
    def credit(ctx: Context, me: Player) -> None:
        me.gold += 5

    @plugin.method("game.gift")
    def gift(ctx: Context, me: Player, to: str) -> Reply:
        return ctx.call(ctx.objects.user(to), credit)

    @plugin.method("game.redeem", payment=True)
    def redeem(ctx: Context, me: Player, is_valid: bool) -> None:
        if not is_valid:
            raise Refused("bad_receipt")

    @plugin.http("POST", "/pay", verify=lambda _: True, key=lambda request: request.json()["payment"])
    def pay(ctx: Context, request: HttpRequest) -> Reply:
        return ctx.call(ctx.objects.user(request.json()["player"]), credit)

    @plugin.on_payment
    def paid(ctx: Context, me: Player) -> None:
        me.payments += 1
        ctx.call(me, credit)

    @plugin.background
    def verify(is_valid: bool) -> None:
        if not is_valid:
            raise Refused("bad_receipt")

    @plugin.internal
    def verified(ctx: Context, me: Player, result: Result) -> Result:
        return result

    @plugin.method("game.verify", payment=True)
    def redeem_later(ctx: Context, me: Player, is_valid: bool) -> Reply:
        return ctx.background(verify, then=verified, is_valid=is_valid)

    @plugin.profile
    def card(ctx: Context, me: Player) -> dict[str, str]:
        return {"title": me.title}

    @plugin.internal
    def knight(ctx: Context, me: Player) -> None:
        me.title = "Sir"
        ctx.update_profile(me)

    @plugin.method("game.knight")
    def bestow(ctx: Context, me: Player, name: str) -> Reply:
        return ctx.call(ctx.objects.user(name), knight)

    @plugin.on_profile
    def renamed(ctx: Context, me: Player, profile: dict[str, Any]) -> None:
        me.copied_title = profile["title"]

    @plugin.method("game.quit")
    def quit_(ctx: Context, me: Player) -> None:
        ctx.objects.delete(me)

    @plugin.on_delete
    def clean(ctx: Context, user: str, temporary: bool) -> None:
        ctx.log.info("deleted", user=user, temporary=temporary)

    return plugin


@pytest.mark.parametrize(
    ("msg", "fields"),
    [
        ("game.shout", {}),
        ("game.speak", {"loudness": 1}),
        ("table.say", {"room": "table"}),
        ("room.send", {"room": "lobby", "text": "hi"}),
    ],
)
def test_a_guard_vetoes_only_the_user_that_it_objects_to(msg, fields):
    world = TestWorld([game()], open_rooms=True)
    ann = world.login("ann")
    bob = world.login("bob", apart_from=ann)
    world.put(bob, quiet=True)
    for client in (ann, bob):
        client.join("table")
        client.join("lobby")

    assert ann.call(msg, **fields)["status"] == 0
    assert bob.call(msg, **fields)["code"] == "quiet"
    assert bob.call("game.speak", loudness=0)["status"] == 0


def test_a_guard_that_changes_an_object_fails_and_is_rolled_back():
    world = TestWorld([game()])
    ann = world.login("ann")
    assert ann.call("game.careless")["error"] == "plugin_error"
    assert "must not change or send anything" in "".join(world.incidents.values())
    assert world.fields(ann)["gold"] == 0


def test_a_payment_is_noticed_at_the_user_that_it_reaches_in_any_group():
    world = TestWorld([game()])
    ann = world.login("ann")
    bob = world.login("bob", apart_from=ann)
    ann.call("game.gift", to=bob.user)
    assert ann.call("game.redeem", is_valid=False)["code"] == "bad_receipt"
    assert [world.fields(client)["payments"] for client in (ann, bob)] == [0, 0]

    for client in (ann, bob):
        world.http("POST", "/pay", body=json.dumps({"payment": client.user * 2, "player": client.user}))
    ann.call("game.redeem", is_valid=True)
    assert [world.fields(client)["payments"] for client in (ann, bob)] == [2, 1]


@pytest.mark.parametrize("is_valid", [False, True])
def test_a_payment_that_is_verified_in_the_background_counts_only_if_it_is_accepted(is_valid):
    world = TestWorld([game()])
    ann = world.login("ann")
    ann.call("game.verify", is_valid=is_valid)
    assert world.fields(ann)["payments"] == int(is_valid)


def test_a_changed_profile_reaches_plugins_while_the_user_is_logged_out():
    world = TestWorld([game()])
    ann, bob = world.login("ann"), world.login("bob")
    bob.call("logout")
    ann.call("game.knight", name="bob")
    assert world.fields(bob)["copied_title"] == "Sir"


def test_on_delete_tells_a_temporary_guest_from_a_deleted_player():
    world = TestWorld([game()])
    world.login("visitor", roles=["guest"]).call("logout")
    world.login("ann").call("game.quit")
    assert [facts for _, _, facts in world.logged] == [
        {"user": "visitor", "temporary": True},
        {"user": "ann", "temporary": False},
    ]


def test_on_delete_runs_for_a_user_who_was_stored_before_the_plugin_declared_a_kind():
    world = TestWorld([Plugin("game", "0.9")])
    ann = world.login("ann")
    world.use([game()])
    ann.call("game.quit")
    assert [facts for _, _, facts in world.logged] == [{"user": "ann", "temporary": False}]
