"""Calls that pass through a guild meet the limits of failed work like direct ones."""

import pytest

from connserver import Context, Object, Plugin, Ref, Refused, method
from partition.testing import TestWorld

plugin = Plugin("game", "1")
NOTE = "x" * 30_000


@plugin.kind("player", user=True)
class Player(Object):
    gifts: int = 0


@plugin.kind("guild")
class Guild(Object):
    @method("guild.give", create=True)
    def give(self, ctx: Context, to: Ref[Player], note: str) -> None:
        ctx.call(to, receive, note=note)


@plugin.method("game.give")
def give(ctx: Context, me: Player, guild: str, to: Ref[Player], note: str) -> None:
    ctx.call(ctx.objects.named(Guild, guild.removeprefix("guild:")), forward, to=to, note=note)


@plugin.internal(create=True)
def forward(ctx: Context, me: Guild, to: Ref[Player], note: str) -> None:
    ctx.call(to, receive, note=note)


@plugin.method("game.give_later")
def give_later(ctx: Context, me: Player, to: Ref[Player]) -> None:
    ctx.timer("gift").set(send, after_s=1, to=to)


@plugin.internal
def send(ctx: Context, me: Player, to: Ref[Player]) -> None:
    ctx.call(to, receive, note="")


@plugin.internal
def receive(ctx: Context, me: Player, note: str) -> None:
    if not note:
        raise Refused("empty")
    me.gifts += 1


@pytest.mark.parametrize("guild", ["guild:red", "guild:blue", "guild:green"])
@pytest.mark.parametrize("name", ["guild.give", "game.give"])
def test_requests_are_refused_before_anything_is_discarded(name, guild):
    world = TestWorld([plugin], groups=3)
    ann = world.login("ann")
    bob = world.login("bob", apart_from=ann)
    with world.faults(errors=1.0, only=["game.receive"]):
        codes = [ann.call(name, guild=guild, to=bob, note=NOTE).get("code") for _ in range(30)]
    world.advance(5)
    assert codes[-10:] == ["backlog"] * 10
    assert world.fields(bob)["gifts"] == codes.count(None) and not world.discarded


def test_the_refusal_of_a_timers_call_names_its_sender():
    world = TestWorld([plugin])
    ann = world.login("ann")
    ann.call("game.give_later", to=world.login("bob"))
    world.advance(2)
    assert ann.oid in world.discarded[0].discarded
