"""A game whose clients call methods of clans and players."""

from textwrap import dedent
from typing import Any

from connserver import Plugin

SOURCE = """
from dataclasses import dataclass
from typing import Annotated

from connserver import *
from connserver.world import Avatar, Entity, TileMap, World, WorldState

plugin = Plugin("game", "1")

@plugin.kind("player", user=True)
class Player(Object):
    gold: int = shared(100)
    clan: str = ""
    is_muted: bool = False

    @method("player.purse")
    def purse(self, ctx) -> int:
        return self.gold

    @method("player.tip")
    def tip(self, ctx, caller: "Player") -> None:
        caller.gold -= 1
        self.gold += 1

@plugin.guard("speech")
def may_speak(ctx, me: Player):
    if me.is_muted:
        raise Refused("muted")

@plugin.kind("clan")
class Clan(Object):
    bank: int = 0

    @method("clan.found", create=True, target=lambda ctx, me, title: title.casefold())
    def found(self, ctx, caller: Player) -> None:
        if caller.clan:
            raise Refused("in_clan")
        caller.clan = self.named

    @method("clan.donate")
    def donate(self, ctx, caller: Player, gold: int) -> int:
        caller.gold -= gold
        self.bank += gold
        if caller.gold < 0:
            raise Refused("too_poor")
        return self.bank

    @method("clan.mine", target=lambda ctx, me: me.clan)
    def mine(self, ctx) -> str:
        return f"{ctx.user_name} of {self.named}"

    @method("clan.cheer", target="to", guard="speech", rate_hz=1, roles=["fan"])
    def cheer(self, ctx) -> None:
        self.bank += 1

    def empty(self, ctx) -> None:
        self.bank = 0
"""


def clans(more: str = "", *edits: tuple[str, str]) -> Plugin:
    """Return the game with `more` code, after replacing some of its text."""
    source = SOURCE + dedent(more)
    for old, new in edits:
        assert old in source
        source = source.replace(old, new)
    names: dict[str, Any] = {"__name__": __name__}
    exec(compile(source, "clans.py", "exec", dont_inherit=True), names)
    return names["plugin"]
