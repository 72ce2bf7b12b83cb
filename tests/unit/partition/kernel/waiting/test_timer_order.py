"""An object's timers run in the order of their times, and before its later requests."""

from collections import Counter
from random import Random

import pytest

from connserver import Context, Member, Object, Plugin, Reply, RoomObject, method
from connserver.limits import BLOCKED_TIMER_S
from partition.kernel.handlers.deadline import HandlerTimeout
from partition.kernel.waiting import timer_order
from partition.messages.operations import Borrow
from tests.support.assembled import assembled_world
from tests.unit.partition.features.transactions.market import login_in

plugin = Plugin("game", "1")
SCRIPT = []
TIMEOUTS = Counter()
BUGS = set()


@plugin.kind("player", user=True)
class Player(Object):
    log: list[int] = []


@plugin.internal
def note(ctx: Context, me: Player, number: int) -> None:
    if TIMEOUTS[number]:
        TIMEOUTS[number] -= 1
        raise HandlerTimeout
    assert number not in BUGS
    me.log.append(number)


@plugin.internal
def land(ctx: Context, me: Player, attacker: Player, number: int) -> None:
    note(ctx, me, number)


@plugin.internal
def repeat(ctx: Context, me: Player, time: float, step_s: float) -> None:
    me.log.append(0)
    if len(me.log) < 100:
        ctx.timer("repeat").set(repeat, at=time + step_s, time=time + step_s, step_s=step_s)


@plugin.method("game.run")
def run(ctx: Context, me: Player) -> None:
    SCRIPT.pop()(ctx)


@plugin.method("game.own", rate_hz=0.1)
def own(ctx: Context, me: Player) -> None:
    me.log.append(99)


@plugin.method("game.borrow")
def borrow(ctx: Context, me: Player, other: Player) -> None:
    other.log.append(99)


@plugin.method("game.call")
def call(ctx: Context, me: Player, other: str) -> Reply:
    return ctx.call(ctx.objects.user(other), note, number=99)


@plugin.room("auction", members=(1, 2), late=True)
class Auction(RoomObject):
    is_over: bool = False

    def on_join(self, ctx: Context, member: Member) -> None:
        ctx.timer("end").set(self.end, after_s=1)

    def end(self, ctx: Context) -> None:
        if TIMEOUTS.pop("end", 0):
            raise HandlerTimeout
        self.is_over = True

    @method("auction.bid")
    def bid(self, ctx: Context, member: Member) -> bool:
        return self.is_over


class Game:
    """Ann and Eve are in one group, and Bob is in the other."""

    def __init__(self):
        self.world = assembled_world([plugin], 2)
        self.ann = login_in(self.world, 0, "ann")
        self.eve = login_in(self.world, 0, "eve")
        self.bob = login_in(self.world, 1, "bob")

    def do(self, client, script):
        SCRIPT.append(script)
        assert client.call("game.run")["status"] == 0

    def set(self, number, after_s, attacker=None, owner=None):
        def script(ctx):
            if attacker is None:
                ctx.timer(f"t{number}").set(note, after_s=after_s, number=number)
            else:
                ctx.timer(f"t{number}").set(land, after_s=after_s, attacker=attacker.oid, number=number)

        self.do(owner or self.ann, script)

    def request(self, way):
        if way == "own":
            return self.ann.start("game.own")
        return self.eve.start(f"game.{way}", other=self.ann if way == "borrow" else self.ann.user)

    def log_after(self, seconds):
        self.world.advance(seconds)
        return self.world.fields(self.ann)["log"]


@pytest.fixture
def game():
    TIMEOUTS.clear()
    BUGS.clear()
    game = Game()
    yield game
    game.world.incidents.clear()
    game.world.check()


@pytest.mark.parametrize("seed", range(8))
def test_objects_whose_timers_borrow_each_other_run_them_in_order(game, seed):
    random = Random(seed)
    players = [game.ann, game.eve, game.bob]
    times = {player: [random.randint(1, 4) for _ in range(10)] for player in players}
    for owner in players:
        attackers = [None, *(player for player in players if player is not owner)]
        for number, after_s in enumerate(times[owner]):
            game.set(number, 9, owner=owner)  # so that the next one replaces it
            game.set(number, after_s, random.choice(attackers), owner)
    TIMEOUTS[random.randrange(10)] = 2
    with game.world.hold(seed % 2):
        game.world.advance(random.uniform(0, 4))
        if seed % 3:
            game.world.restart(random.choice([0, 100]))
    game.world.advance(8)
    for owner in players:
        assert game.world.fields(owner)["log"] == sorted(range(10), key=times[owner].__getitem__)
    assert not any(group.executor.timer_order.queues for group in game.world._cluster.groups)


@pytest.mark.parametrize("way", ["own", "borrow", "call"])
def test_a_request_that_arrives_before_the_tick_follows_the_due_timers(game, way):
    game.set(1, 1, game.bob)
    game.set(2, 2)
    game.set(3, 9)
    game.world._cluster.now += 3
    assert game.request(way)()["status"] == 0
    assert game.log_after(0) == [1, 2, 99]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("way", ["own", "borrow", "call"])
def test_a_request_waits_for_a_timer_that_borrows(game, way, restarts):
    game.set(1, 1, game.bob)
    with game.world.hold(1):
        game.world.advance(1.1)
        reply = game.request(way)
        if restarts:
            game.world.restart(0)
        game.world.advance(0.3)
    assert game.log_after(1) == [1, 99]
    assert reply()["status"] == 0


@pytest.mark.parametrize("way", ["own", "borrow"])
def test_a_long_outage_keeps_the_order_and_answers_requests_with_busy(game, way):
    game.set(1, 1, game.bob)
    game.set(2, 2)
    with game.world.hold(1):
        game.world.advance(1.1)
        reply = game.request(way)
        game.world.advance(2.6)
        assert (reply()["error"], reply()["code"]) == ("overloaded", "busy")
        assert game.log_after(2 * BLOCKED_TIMER_S) == []
        assert game.request(way)()["code"] == "busy"
    assert game.log_after(1) == [1, 2]


@pytest.mark.parametrize("restarts", [False, True])
def test_later_calls_do_not_overtake_one_that_waits_for_a_timer(game, restarts):
    game.set(1, 1, game.bob)
    with game.world.hold(1):
        game.world.advance(1.1)
        game.request("call")
        if restarts:
            game.world.restart(0)
        game.do(game.eve, lambda ctx: ctx.call(game.ann.oid, note, number=100))
        game.do(game.eve, lambda ctx: ctx.call(game.ann.oid, land, attacker=game.eve.oid, number=101))
    assert game.log_after(1) == [1, 99, 100, 101]


@pytest.mark.parametrize(("outage_s", "log_after_outage"), [(0, []), (6, [1, 2])])
def test_a_transaction_from_before_the_clock_was_set_back_keeps_the_order(game, outage_s, log_after_outage):
    game.set(2, 10, game.bob)
    game.world.advance(9.9)
    with game.world.hold(1):
        game.world.advance(0.2)
        game.world.restart(-5)
        game.set(1, 2, game.bob)
        game.world.advance(outage_s)
    assert game.log_after(1) == log_after_outage
    assert game.log_after(5) == [1, 2]


def test_a_member_who_calls_and_leaves_at_once_is_answered_after_the_timer(game):
    room = game.ann.join("auction")
    TIMEOUTS["end"] = 1
    game.world.advance(1.1)
    bid = game.ann.start("auction.bid", room=room)
    assert game.ann.call("room.leave", room=room)["status"] == 0
    assert bid()["result"] is True


def test_parked_timers_are_overtaken_and_keep_their_own_order(game):
    BUGS.update([1, 2])
    game.set(1, 1, game.bob)
    game.set(2, 1, game.eve)
    game.set(3, 1)
    game.world.advance(1.1)
    assert game.request("own")()["status"] == 0
    BUGS.clear()
    game.world.use([plugin])
    assert game.log_after(1) == [3, 99, 1, 2]


def test_many_timers_that_time_out_delay_the_next_only_once(game):
    for number in range(30):
        TIMEOUTS[number] = 100
        game.set(number, 1)
    game.set(50, 1, game.eve)
    assert game.log_after(3) == []
    assert game.log_after(5) == [50]


@pytest.mark.parametrize("way", ["own", "borrow", "call"])
@pytest.mark.parametrize(("timeouts", "log"), [(1, [1, 99]), (100, [99])])
def test_a_request_waits_for_only_one_retry_of_a_timer(game, way, timeouts, log):
    TIMEOUTS[1] = timeouts
    game.set(1, 1)
    game.world.advance(1.05)
    reply = game.request(way)
    assert game.log_after(0.5) == log
    assert reply()["status"] == 0


def test_timers_that_are_blocked_without_an_outage_are_overtaken(game):
    game.world._cluster.groups[1].router._handlers[Borrow] = lambda borrow: None
    for number in range(5):
        game.set(number, 1, game.bob)
    game.set(50, 1)
    assert game.log_after(BLOCKED_TIMER_S) == []
    assert game.log_after(8) == [50]


def test_a_chain_of_timers_catches_up_before_later_ones(game):
    game.do(game.ann, lambda ctx: ctx.timer("repeat").set(repeat, after_s=60, time=ctx.now + 60, step_s=60))
    game.set(1, 150, game.bob)
    game.world.restart(250)
    assert game.log_after(1) == [0, 0, 1, 0, 0]


def test_a_timer_that_forever_sets_itself_to_the_past_does_not_block_requests(game, monkeypatch):
    monkeypatch.setattr(timer_order, "OVERDUE_TIMER_CHAIN", 10)
    game.do(game.ann, lambda ctx: ctx.timer("repeat").set(repeat, at=1, time=1, step_s=0))
    assert game.request("own")()["status"] == 0
    assert game.log_after(0) == [0] * 11 + [99]
