"""The game of the soak test. All that a visit creates expires within a minute."""

import os
import sys

from connserver import Context, Member, Object, Plugin, Ref, Reply, RoomObject, shared
from connserver.parts import Accounts

plugin = Plugin("soak", "1.0.0")
Accounts(plugin, "account", guest_days=30 / 86_400)

BALLAST = b"x" * (1 << 20)
"""Makes a version that outlives its reload visible in the worker's memory."""


@plugin.kind("bank")
class Bank(Object):
    gold: int = 0


@plugin.kind("player")
class Player(Object):
    bank: Ref[Bank] | None = None


@plugin.room("table", kept_s=10)
class Table(RoomObject):
    rounds: int = shared(0)

    def on_join(self, ctx: Context, member: Member) -> None:
        ctx.timer("round").set(self.count_round, every_s=4)

    def count_round(self, ctx: Context) -> None:
        self.rounds += 1


@plugin.internal(create=True)
def deposit(ctx: Context, me: Bank) -> int:
    me.gold += 1
    return me.gold


@plugin.method("soak.pay")
def pay(ctx: Context, me: Player) -> Reply:
    me.bank = ctx.objects.named(Bank, "main")
    return ctx.call(me.bank, deposit)


@plugin.method("soak.leak")
def leak(ctx: Context, me: Player) -> None:
    """The planted leaks of `--control`. They outlast reloads."""
    vars(sys).setdefault("soak_leak", []).append(b"x" * (128 << 10))
    os.open(os.devnull, os.O_RDONLY)
    ctx.objects.create(Bank)
