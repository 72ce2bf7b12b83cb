"""A `then` that refuses after its call has taken effect is listed."""

import pytest

from connserver import Context, Object, Plugin, Refused, Reply, Result, sensitive
from connserver.parts import Accounts
from connserver.testing import Client, TestWorld

plugin = Plugin("game", "1.0")


@plugin.kind("player")
class Player(Object):
    potions: int = 100


@plugin.method("game.take")
def take(ctx: Context, me: Player, to: str, steps: list[str], style: str = "raise") -> Reply:
    return ctx.call(to, act, then=pocket, steps=steps, style=sensitive(style) if style == "hide" else style)


@plugin.internal
def act(ctx: Context, me: Player, steps: list[str]) -> Reply | None:
    if steps[0] == "refuse":
        raise Refused("empty")
    me.potions -= steps[0] == "write"
    return ctx.call(me, act, steps=steps[1:]) if steps[1:] else None


@plugin.internal
def pocket(ctx: Context, me: Player, result: Result, style: str) -> Result:
    if style == "return":
        return Result.of(None, Refused("full"))
    raise Refused("full")


@plugin.method("game.rob")
def rob(ctx: Context, me: Player, to: str) -> Reply:
    return ctx.call(me, drain, then=pocket, victim=to, style="raise")


@plugin.internal
def drain(ctx: Context, me: Player, victim: Player) -> Reply:
    victim.potions = 0
    return ctx.call(me, act, steps=["read"])


def start() -> tuple[TestWorld, Client, Client]:
    world = TestWorld([plugin])
    ann = world.login("ann", roles=["guest"])
    return world, ann, world.login("bob", apart_from=ann)


@pytest.mark.parametrize(
    ("steps", "style", "listed"),
    [
        ("write", "raise", 1),
        ("write", "hide", 1),
        ("write read", "raise", 1),
        ("read write", "raise", 1),
        ("write", "return", 0),
        ("read", "raise", 0),
        ("read read", "raise", 0),
        ("refuse", "raise", 0),
        ("write refuse", "raise", 0),
    ],
)
def test_only_a_refusal_after_a_change_is_reported(steps: str, style: str, listed: int) -> None:
    world, ann, bob = start()
    assert ann.call("game.take", to=bob.oid, steps=steps.split(), style=style)["code"] == "full"
    rows = [(row.method, row.discarded) for row in world.discarded]
    assert rows == [("game.pocket", "it refused with 'full'")] * listed


def test_a_change_of_a_borrowed_object_counts() -> None:
    world, ann, bob = start()
    assert ann.call("game.rob", to=bob.oid)["code"] == "full"
    assert len(world.discarded) == 1


def test_a_guest_who_leaves_causes_no_incident() -> None:
    world, ann, bob = start()
    with world.hold():
        ann.start("game.take", to=bob.oid, steps=["write"])
        ann.start("logout")
    world.check()


@pytest.mark.slow
def test_a_wrong_password_causes_no_incident_although_it_is_counted() -> None:
    game = Plugin("game", "1.0")
    Accounts(game, "account")
    world = TestWorld([game])
    assert world.guest("phone").call("account.enter", name="ann", password="not the one")["code"] == "wrong"
    assert not world.discarded
    world.check()
