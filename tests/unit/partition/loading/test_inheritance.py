"""Kinds of objects and of rooms that inherit fields, methods and hooks from common classes."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Any

import pytest

from connserver import Context, Member, Object, Plugin, Ref, RoomObject, every, method, shared
from connserver.errors import PluginLoadError
from partition.features.inputs.requests import input_methods
from partition.loading.assembly import assemble
from partition.testing import TestWorld


class Sea(RoomObject, ABC):
    """No kind itself."""

    ships: list[str] = shared([])
    ticks: int = 0

    @abstractmethod
    def wind(self) -> int: ...

    def on_join(self, ctx: Context, member: Member) -> None:
        self.ships.append(member.name)

    @every(hz=10)
    def tick(self, ctx: Context) -> None:
        self.ticks += self.wind()

    @method("sea.go", roles=["captain"])
    def go(self, ctx: Context, member: Member) -> str:
        return type(self).__name__

    @method("sea.steer", fast=True)
    def steer(self, ctx: Context, member: Member) -> None: ...


class Match(Sea):
    def wind(self) -> int:
        return 1


class Party(Match):
    """Inherits from a class that is a kind itself."""

    steer = None  # type: ignore[assignment]

    def on_join(self, ctx: Context, member: Member, drink: str = "tea") -> None:
        super().on_join(ctx, member)
        self.ships.append(drink)

    def tick(self, ctx: Context) -> None:
        super().tick(ctx)
        self.ticks += 100

    def go(self, ctx: Context, member: Member, to: str = "bar") -> str:
        return super().go(ctx, member) + " " + to


def game() -> Plugin:
    plugin = Plugin("game", "1")
    plugin.room("match", members=(1, 6))(Match)
    plugin.room("party")(Party)
    return plugin


def test_kinds_of_rooms_share_methods_ticks_hooks_and_fields() -> None:
    world = TestWorld([game()])
    ann, bob = world.login("ann", roles=["captain"]), world.login("bob")
    match, party = ann.join("match"), ann.join("party", drink="rum")
    assert ann.call("sea.go", room=match)["result"] == "Match"
    assert ann.call("sea.go", room=party, to="sofa")["result"] == "Party sofa"
    assert "unknown argument `to`" in str(ann.call("sea.go", room=match, to="sofa")["reason"])
    bob.join("party")
    assert bob.call("sea.go", room=party)["error"] == "forbidden"  # the override keeps the role
    assert ann.call("sea.steer", room=match)["status"] == 0
    assert ann.call("sea.steer", room=party)["error"] == "unknown_method"  # removed there
    assert ann.shared(match) == {"ships": ["ann"]}
    assert ann.shared(party) == {"ships": ["ann", "rum", "bob", "tea"]}
    world.advance(1)
    (one,), (other,) = world.all("match").values(), world.all("party").values()
    assert 0 < one["ticks"] < 100 < other["ticks"]


def test_a_method_of_several_kinds_is_listed_once_for_each() -> None:
    reply = TestWorld([game()]).login("ann", roles=["captain"]).call("methods")
    listed: Any = reply["methods"]
    found = [(one["name"], one.get("room"), len(one["arguments"])) for one in listed if "sea." in one["name"]]
    assert found == [("sea.go", "match", 0), ("sea.go", "party", 1), ("sea.steer", "match", 0)]


def test_gateways_treat_calls_as_inputs_only_if_the_method_is_fast_in_each_kind() -> None:
    class Calm(Sea):
        def wind(self) -> int:
            return 0

        @method("sea.steer")
        def steer(self, ctx: Context, member: Member) -> None: ...

    plugin = game()
    assert "sea.steer" in input_methods(assemble([plugin]))
    plugin.room("calm")(Calm)
    assert "sea.steer" not in input_methods(assemble([plugin]))


def test_a_name_in_unrelated_classes_and_a_class_that_is_not_finished_are_refused() -> None:
    class Lake(RoomObject):
        @method("sea.go")
        def go(self, ctx: Context, member: Member) -> None: ...

    plugin = game()
    plugin.room("lake")(Lake)
    with pytest.raises(
        PluginLoadError, match=r"test_inheritance.py:\d+: method sea.go .*_inheritance.py:\d+"
    ):
        assemble([plugin])
    plugin = Plugin("game", "1")
    plugin.room("sea")(Sea)
    with pytest.raises(PluginLoadError, match="class Sea does not define wind"):
        assemble([plugin])


class Creature(Object):
    """No kind itself."""

    bag: list[str] = []


class Player(Creature): ...


class Wolf(Creature): ...


class Werewolf(Wolf):
    bag: list[str] = ["cloak"]


def test_kinds_of_objects_inherit_and_callbacks_can_name_the_common_class() -> None:
    plugin = Plugin("game", "1")
    for cls in (Player, Wolf, Werewolf):
        plugin.kind(cls.__name__.lower())(cls)

    @plugin.internal
    def give(ctx: Context, me: Creature, what: str) -> list[str]:
        me.bag.append(what)
        return me.bag

    @plugin.method("game.hunt")
    def hunt(ctx: Context, me: Player, wolf: str) -> Any:
        cls = Werewolf if wolf == "were" else Wolf
        return ctx.call(ctx.objects.create(cls, near=me), give, what="bone")

    @plugin.method("game.find")
    def find(ctx: Context, me: Creature) -> Any:
        return ctx.call(me.ref, give, what="coin")

    @plugin.method("game.give")
    def give_room(ctx: Context, me: Creature, to: Ref[Object]) -> Any:
        return ctx.call(to, give, what="coin")

    plugin.room("match")(Match)
    world = TestWorld([plugin])
    ann = world.login("ann", roles=["captain"])
    assert ann.call("game.hunt", wolf="were")["result"] == ["cloak", "bone"]
    assert ann.call("game.hunt", wolf="")["result"] == ["bone"]
    assert ann.call("game.find")["result"] == ["coin"]
    ann.join("match")
    (match,) = world.all("match")
    assert "is not of kind Creature" in str(ann.call("game.give", to=match)["reason"])


def test_user_objects_need_a_kind_and_not_only_a_common_class() -> None:
    plugin = Plugin("game", "1")
    plugin.kind("player")(Player)

    @plugin.method("game.find")
    def find(ctx: Context, me: Creature) -> None: ...

    with pytest.raises(
        PluginLoadError, match="annotate it with the class of the kind that user objects have"
    ):
        assemble([plugin])
