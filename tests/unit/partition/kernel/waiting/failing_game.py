"""A game whose handlers fail on demand. Most earn gold, which shows how often they have committed."""

from collections import Counter
from typing import Any, Literal

from connserver import Context, Member, Object, Plugin, Reply, Result, RoomObject
from connserver.admin.calls import list_parked_calls
from tests.support.assembled import assembled_world
from tests.support.operator import operator
from tests.unit.partition.features.transactions.market import login_in

plugin = Plugin("game", "1")

FAULTS = {}
"""By the name of a handler, what it raises. KeyError stands for a bug, which parks the work at once. After
HandlerTimeout, the work is first retried."""
RUNS = Counter()
"""By the name of a handler, how often it has run, whether or not it has failed."""
_scripts = {}
"""The functions `(ctx, me)` that `run` and `run_called` execute."""

LONG_NOTE = "x" * 50_000
"""Six failed calls with this argument exceed PARKED_REFUSAL_BYTES."""


def attempt(name):
    """End a handler, after its changes, with the fault that the test has planned for it."""
    RUNS[name] += 1
    if name in FAULTS:
        raise FAULTS[name]


@plugin.kind("player")
class Player(Object):
    gold: int = 0


@plugin.method("game.run")
def run(ctx: Context, me: Player) -> Reply | None:
    return _scripts["request"](ctx, me)


@plugin.internal
def run_called(ctx: Context, me: Player) -> None:
    _scripts["call"](ctx, me)


@plugin.internal
def earn(ctx: Context, me: Player, gold: int = 1, note: str = "", item: Literal["axe", ""] = "") -> None:
    me.gold += gold
    attempt("earn")


@plugin.internal
def tax(ctx: Context, me: Player, payer: Player) -> None:
    """Borrows `payer`, so it runs as a transaction."""
    me.gold += 1
    payer.gold -= 1
    attempt("tax")


@plugin.internal
def thank(ctx: Context, me: Player, result: Result) -> None:
    me.gold += 10
    attempt("thank")


@plugin.background
def think() -> dict[str, list[int]]:
    return {"move": [1, 2]}


@plugin.internal
def plan(ctx: Context, me: Player) -> dict[str, list[int]]:
    return {"move": [1, 2]}


@plugin.internal
def consume(ctx: Context, me: Player, typed: dict[str, list[int]], untyped: Any) -> None:
    """Changes its arguments. It earns 4 gold only if both still end with 2."""
    me.gold += typed["move"].pop() + untyped["move"].pop()
    attempt("consume")


@plugin.internal
def consume_result(ctx: Context, me: Player, result: Result) -> None:
    """Changes its result. It earns 4 gold only if that still ends with 2."""
    me.gold += 2 * result.value["move"].pop()
    result.value["move"].append(object())
    attempt("consume")


@plugin.internal
def earn_and_cancel(ctx: Context, me: Player) -> None:
    me.gold += 1
    ctx.timer("t").cancel()


@plugin.internal
def do_nothing(ctx: Context, me: Player) -> None:
    pass


@plugin.internal
def earn_options(ctx: Context, me: Player, every_s: int = 0, missing_ok: int = 0) -> None:
    """Its parameters are named like options of timers and calls, as those of an older game may be."""
    me.gold += every_s + missing_ok


@plugin.room("table", members=(1, 1), late=False)
class Table(RoomObject):
    """Pays 1 gold to a member who leaves."""

    seats: int = 0

    def on_join(self, ctx: Context, member: Member) -> None:
        self.seats += 1

    def on_leave(self, ctx: Context, member: Member) -> None:
        self.seats -= 1
        ctx.call(member.user, earn)
        attempt("on_leave")


@plugin.every(hz=1, kind=Table)
def serve(ctx: Context) -> None:
    attempt("serve")


@plugin.room("inn", members=(1, 2), late=True)
class Inn(RoomObject):
    """Pays 1 gold for each join, with a large call."""

    def on_join(self, ctx: Context, member: Member) -> None:
        ctx.call(member.user, earn, note=LONG_NOTE)


@plugin.room("club", members=(1, 4), late=True)
class Club(RoomObject):
    """Notes its hooks."""

    notes: list[str] = []

    def note(self, ctx: Context, hook: str, name: str = "") -> None:
        self.notes.append(f"{hook} {name[:3]}".strip())
        attempt(f"{hook} {name[:3]}".strip())

    def on_start(self, ctx: Context) -> None:
        self.note(ctx, "start")

    def on_lost(self, ctx: Context, member: Member) -> None:
        self.note(ctx, "lost", member.name)

    def on_back(self, ctx: Context, member: Member) -> None:
        self.note(ctx, "back", member.name)

    def on_leave(self, ctx: Context, member: Member) -> None:
        self.note(ctx, "leave", member.name)

    def restart(self, ctx: Context) -> None:
        ctx.room().start()


@plugin.room("match", members=(1, 2), late=True)
class Match(RoomObject):
    """Pays a member 1 gold after one second and again after three, in timers that borrow two players."""

    def on_join(self, ctx: Context, member: Member, payer: str) -> None:
        ctx.timer("prize").set(self.pay, after_s=1, winner=member.user, payer=payer)
        ctx.timer("bonus").set(self.pay, after_s=3, winner=member.user, payer=payer)

    def pay(self, ctx: Context, winner: Player, payer: Player) -> None:
        winner.gold += 1
        attempt("pay")

    def on_leave(self, ctx: Context, member: Member) -> None:
        attempt("on_leave")

    def on_end(self, ctx: Context) -> None:
        attempt("on_end")


class Game:
    """A world with Ann in group 0 and Bob in group 1. A *script* is a handler `(ctx, me)`."""

    def __init__(self):
        self.world = assembled_world([plugin], 2)
        self.ann = login_in(self.world, 0, "ann")
        self.bob = login_in(self.world, 1, "bob")
        self.groups = self.world._cluster.groups

    def do(self, script, client=None):
        """Run a script as a request of a client, by default Ann. The reply awaits none of its calls."""

        def without_result(ctx, me):
            script(ctx, me)

        _scripts["request"] = without_result
        return (client or self.ann).call("game.run")

    def start(self, script):
        """Start a request of Ann that awaits the call which the script returns; see `Client.start`."""
        _scripts["request"] = script
        return self.ann.start("game.run")

    def do_in_call(self, script):
        """Run a script on Ann in a call that nothing awaits, which does not wait for her timers."""
        _scripts["call"] = script
        self.do(lambda ctx, me: ctx.call(self.ann.oid, run_called), login_in(self.world, 0, "eve"))

    def set_timer(self, callback, **options):
        """Set Ann's timer "t", and return the reply."""
        return self.do(lambda ctx, me: ctx.timer("t").set(callback, **options))

    def gold_after(self, seconds):
        """Advance the clock, and return Ann's gold."""
        self.world.advance(seconds)
        return self.world.fields(self.ann)["gold"]

    def deploy_fix(self):
        """End all faults and reload the plugin, which runs parked work again."""
        FAULTS.clear()
        self.world.use([plugin])

    def incidents_with(self, phrase):
        return [text for text in self.world.incidents.values() if phrase in text]

    @property
    def parked(self):
        """The rows of `cs-cluster parked list`."""
        return list_parked_calls(operator(self.world)).calls


def running_game():
    """Yield a game without faults, and check its invariants afterwards. For `pytest.fixture`."""
    FAULTS.clear()
    RUNS.clear()
    game = Game()
    yield game
    game.world.incidents.clear()
    game.world.check()
