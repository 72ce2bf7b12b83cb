"""A game that uses every feature that `cs-cluster types` describes."""

from __future__ import annotations

from enum import Flag, IntEnum, StrEnum, auto
from typing import Any, Literal, NotRequired, TypedDict

from connserver import Context, GameState, Member, Object, Plugin, Ref, RoomObject, method, shared
from connserver.world import Avatar, Entity, TileMap, World, WorldState, nearby, own

plugin = Plugin("typed", version="1")


class Pawn(TypedDict):
    x: float
    y: float
    hat: NotRequired[str | None]


class Cell(TypedDict):
    x: int
    owner: Ref[Player] | None


@plugin.kind("player")
class Player(Object):
    coins: int = shared(0)
    secret: int = 0


@plugin.method("chat.say")
def say(ctx: Context, me: Player, text: str, loud: bool = False) -> dict[str, int]:
    return {"listeners": len(text) + loud}


@plugin.method("chat.answer")
def answer(ctx: Context, me: Player, to: str | None, text: str = "yes") -> None:
    """`to` must be sent, also if it is null."""


@plugin.method("chat.count")
def count(ctx: Context, me: Player) -> int:
    return 1


class Rank(IntEnum):
    MEMBER = auto()
    LEADER = auto()


class Color(StrEnum):
    DARK_RED = auto()
    default = auto()


class Rights(Flag):
    INVITE = auto()
    KICK = auto()


@plugin.state("live")
class Live(GameState):
    factor: int = shared(1)
    secret: int = 0


@plugin.method("clan.promote")
def promote(ctx: Context, me: Player, rank: Rank, color: Color, rights: Rights) -> Rank:
    return rank


@plugin.method("chat.any")
def anything(ctx: Context, me: Player, **fields: Any) -> Any:
    return fields


class Shop(RoomObject):
    """The base class of both kinds of rooms."""

    @method("match.buy")
    def buy(self, ctx: Context, member: Member, item: str) -> Cell | None:
        return None


@plugin.room("match", members=(1, 4), by=["mode"])
class Match(Shop):
    mode: Literal["duel", "team"] = "duel"
    ends: float = shared(0.0)
    gems: list[Cell] = shared([])
    pawns: dict[str, Pawn] = shared({}, fast=True)
    seed: int = 0

    def on_join(self, ctx: Context, member: Member, color: str = "red") -> None:
        self.pawns[member.key] = {"x": 0.0, "y": 0.0, "hat": color}

    @method("match.steer", fast=True)
    def steer(self, ctx: Context, member: Member, dx: int, dy: int) -> None:
        self.pawns[member.key]["x"] += dx


@plugin.room("turn-based")
class TurnBased(Shop):
    turn: int = shared(0)


@plugin.kind("siege")
class Siege(WorldState):
    wave: int = shared(0)
    plan: int = 0


realm = World(plugin, "realm", TileMap.empty(32, 32), state=Siege)


@realm.entity("cave-troll")
class Troll(Entity):
    hp: int = nearby(10)
    secret: int = 0


@realm.avatar("hero")
class Hero(Avatar):
    name: str = nearby("")
    gold: int = own(0)

    @method("realm.hit", fast=True)
    def hit(self, ctx: Context, target: Ref[Troll]) -> None: ...

    @method("realm.sell")
    def sell(self, ctx: Context, item: str) -> int:
        return len(item)


@plugin.kind("village")
class Village(Object):
    wood: int = shared(0)
    secret: int = 0

    def on_watch(self, ctx: Context) -> None: ...
