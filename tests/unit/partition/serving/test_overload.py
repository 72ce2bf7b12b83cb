"""A primary at twice its capacity. Time passes only in handlers, and for each zone's frames."""

from collections import Counter, defaultdict, deque
from itertools import count

import msgpack
import pytest

from connserver import Context, Member, Object, Plugin, RoomObject, every, method, shared
from connserver.cluster.messages import OutputKind, RequestKind, Requests
from connserver.world import Avatar, Entity, World
from partition.features.worlds.ghosts import GhostExchange
from partition.features.worlds.input_backlog import MAX_INPUTS_PER_PLAYER
from partition.process.workload import Workload
from partition.serving import intake
from partition.serving.intake import TIME_SLICE_S
from tests.support.primary import GRANT, PrimaryHarness
from tests.support.realm import field

PLAYERS = range(1, 17)
"""Each has a zone with a monster, or a room, of its own."""
CORNERS = [(32 * x + 16, 32 * y + 16) for x in range(4) for y in range(4)]
BATCH_S = 0.05


class Game:
    """A game and its gateway. `cores`: what each kind of work needs if it runs at its full rate."""

    def __init__(self, folder):
        self.cores = Counter()
        self.ran = defaultdict(list)
        self.frames, self.acks, self.numbers, self.rooms = Counter(), {}, Counter(), {}
        self.waits, self.events = [], []
        self._asked, self._socket, self._sequences = {}, deque(), count(1_000)
        self.primary = PrimaryHarness(folder, plugin=self._plugin())
        self.loop, self.group = self.primary.loop, self.primary.group
        self.primary.has_lease = True
        self.primary.open()
        self.workload = Workload(self.group, float)

    def work(self, kind, hz, who=None, value=None):
        self.loop.now += self.cores[kind] / hz / len(PLAYERS)
        self.ran[kind, who].append(value)

    def _plugin(self):
        plugin, work = Plugin("game", "1"), self.work
        world = World(plugin, "realm", field(128, 128, monster=CORNERS), zone_size=32, sight=8)

        @world.avatar("hero")
        class Hero(Avatar):
            gold: int = 0

            @method("realm.dig", fast=True)
            def dig(self, ctx: Context, number: int) -> None:
                self.gold += 1

            def on_spawn(self, ctx: Context) -> None:
                self.teleport(CORNERS[int(ctx.user_name) - 1])

            @method("avatar.walk", fast=True)
            def walk(self, ctx: Context, number: int) -> None:
                work("moves", 20, int(ctx.user_name), number)

            @method("realm.act", fast=True)
            def act(self, ctx: Context, number: int) -> None:
                work("inputs", 20, int(ctx.user_name), number)

        @world.entity("monster")
        class Monster(Entity):
            def think(self, ctx: Context) -> float:
                work("thinks", 2, self.ref)
                return 0.5

        @plugin.room("board")
        class Board(RoomObject):
            last: dict[str, int] = shared({}, fast=True)

            @method("game.act", fast=True)
            def act(self, ctx: Context, member: Member, number: int) -> None:
                self.last[member.key] = number
                work("inputs", 20, int(ctx.user_name), number)

        @plugin.room("match")
        class Match(Board):
            @every(hz=20)
            def tick(self, ctx: Context) -> None:
                work("ticks", 20)

        @plugin.method("game.trade")
        def trade(ctx: Context, me: Object) -> None:
            work("calls", 20)

        return plugin

    def join(self, room):
        for player in PLAYERS:
            self.primary.login(str(player), player)
        for player in PLAYERS:
            self.rooms[player] = room.format(player)
            self.send([self.call(player, "room.join", room=self.rooms[player])])
        self.play(0.3)

    def call(self, player, name, **fields):
        return player, RequestKind.CALL, {"msg": name, **fields}

    def input(self, player, name):
        number = self.numbers[player] = self.numbers[player] + 1
        return player, RequestKind.INPUT, [self.rooms[player], number, name, {"number": number}]

    def send(self, items, delay_s=0.0):
        self._socket.append((self.loop.now + delay_s, items))

    def play(self, seconds, name=None, calls=1):
        """Let each player send 20 inputs a second, with calls behind them. Counting starts over."""
        for counts in (self.ran, self.frames, self.waits):
            counts.clear()
        for batch in range(round(seconds / BATCH_S) if name or calls else 0):
            inputs = [self.input(player, name) for player in PLAYERS if name]
            self.send(inputs + [self.call(1, "game.trade")] * calls, batch * BATCH_S)
        until = self.loop.now + seconds
        while self.loop.now < until:
            began = self.loop.now
            while self._socket and self._socket[0][0] <= began and self.primary.reading[-1:] != [False]:
                self._deliver(*self._socket.popleft())
            self.loop.run(0.0 if self.loop.now > began else 0.002)
            if not self.primary.worker.queue.all_committed:
                self.primary.worker.committed(self.primary.worker.queue.head)
            self._read()

    def _deliver(self, sent_at, items):
        sequences = [next(self._sequences) for _ in items]
        self._asked |= dict.fromkeys(sequences, sent_at)
        players, kinds, bodies = zip(*items, strict=True)
        self.primary._numbers[b"gw"] += 1
        columns = [*players], [*map(int, kinds)], sequences, [*map(msgpack.packb, bodies)]
        self.primary.worker.receive(b"gw", Requests(GRANT, self.primary._numbers[b"gw"], 0, *columns))

    def _read(self):
        for batch in self.primary.outputs():
            self.primary.ack(batch.number)
            rows = zip(batch.targets, batch.kinds, batch.answers, batch.bodies, strict=True)
            for targets, kind, answer, body in rows:
                if kind == OutputKind.REPLY:
                    self.waits.append(self.loop.now - self._asked[answer])
                elif kind == OutputKind.STATE:
                    self.frames.update(targets)
                elif kind == OutputKind.EVENT:
                    self.events.append(msgpack.unpackb(body))
                elif kind == OutputKind.FRAME:
                    frame = msgpack.unpackb(body)
                    self.frames.update(targets)
                    self.rooms[targets[0]], self.acks[targets[0]] = frame["room"], frame.get("ack")

    def slow(self):
        return [row["method"] for row in self.workload.slow()]

    def report_for(self, seconds, name=None, calls=1):
        for _ in range(seconds):
            self.play(1, name, calls)
            self.workload.sample()

    def fewest(self, kind):
        counts = [len(values) for key, values in self.ran.items() if key[0] == kind]
        return min(counts) if len(counts) == len(PLAYERS) else 0


@pytest.fixture
def game(tmp_path, monkeypatch):
    game, send = Game(tmp_path), GhostExchange.send

    def send_slowly(self, zone):
        game.work("frames", 10)
        for player in zone.players.values():
            player.needs_snapshot = True  # so that each tick has a frame for it
        send(self, zone)

    monkeypatch.setattr(intake, "TIME_SLICE_S", TIME_SLICE_S)
    monkeypatch.setattr(GhostExchange, "send", send_slowly)
    return game


def assert_overloaded_evenly(game, name, slow):
    game.play(4, name)
    game.play(4, name)
    assert min(game.frames[player] for player in PLAYERS) >= 3 * 4
    assert len(game.waits) >= 75 and max(game.waits) < 0.15
    assert game.fewest("inputs") >= 20
    assert all(game.ran["inputs", player] == sorted(set(game.ran["inputs", player])) for player in PLAYERS)
    assert game.slow() == [slow]


def assert_recovers(game, name):
    game.cores.clear()
    game.play(0.5, name)
    dropped = game.group.input_runs.dropped
    game.play(2, name)
    assert min(game.frames.values()) >= 19 and game.fewest("inputs") >= 39
    assert game.group.input_runs.dropped == dropped and game.slow() == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("inputs", "thinks", "frames"), [(0.9, 0.4, 0.7), (1.8, 0.1, 0.1), (0.45, 0.1, 1.8), (0.3, 1.5, 0.2)]
)
def test_a_world_slows_down_evenly_and_recovers(game, inputs, thinks, frames):
    game.join("realm")
    game.cores.update(inputs=inputs, thinks=thinks, frames=frames)
    assert_overloaded_evenly(game, "realm.act", "realm.tick")
    assert game.fewest("thinks") >= 1
    assert_recovers(game, "realm.act")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("room", "inputs", "slow"),
    [("match:{}", 1.8, "match.tick"), ("match:{}", 1.0, "match.tick"), ("board:{}", 2.0, "game.act")],
)
def test_rooms_slow_down_evenly_and_recover(game, room, inputs, slow):
    game.join(room)
    game.cores.update(inputs=inputs, ticks=2 - inputs)
    assert_overloaded_evenly(game, "game.act", slow)
    assert_recovers(game, "game.act")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("room", "name"), [("realm", "realm.act"), ("match:{}", "game.act"), ("board:{}", "game.act")]
)
def test_a_worker_within_its_capacity_drops_nothing(game, room, name):
    game.join(room)
    game.cores.update(inputs=0.8)
    game.play(4, name)
    assert game.group.input_runs.dropped == 0 and game.fewest("inputs") >= 76 and game.slow() == []


@pytest.mark.slow
def test_a_flood_of_calls_leaves_time_for_frames(game):
    game.join("realm")
    game.cores.update(calls=1.4, frames=0.7)
    game.play(4, calls=len(PLAYERS))
    assert min(game.frames[player] for player in PLAYERS) >= 3 * 4


def test_a_call_is_not_blamed_for_a_crash_in_the_input_after_it(game):
    game.join("realm")
    blamed = []
    game.group.inputs.receive = lambda *_: blamed.append(game.primary.note.source)
    game.send([game.call(1, "game.trade"), game.input(2, "realm.act")])
    game.play(0.1)
    assert blamed == [(0, 0, 0)]


def test_overload_by_calls_is_reported_although_ticks_are_on_time(game):
    game.join("board:{}")
    game.cores.update(calls=1.1 * len(PLAYERS))
    game.report_for(20)
    assert game.slow() == ["game.trade"]
    game.cores.clear()
    game.report_for(12)
    assert game.slow() == []


def test_a_worker_that_is_saturated_outside_its_handlers_is_reported(game):
    game.join("board:{}")
    game.workload = Workload(game.group, game.loop.time)
    game.cores.update(calls=0.05 * len(PLAYERS))
    game.report_for(20)
    assert game.workload.utilization.is_busy
    assert game.slow() == ["game.trade"]
    assert not game.workload.hot_spot, "one object has all handlers, but they are not the cause"


@pytest.mark.parametrize(("room", "is_hot"), [("match:all", True), ("match:{}", False)])
def test_one_room_that_causes_the_load_is_named(game, room, is_hot):
    game.join(room)
    game.cores.update(inputs=0.8, calls=0.05 * len(PLAYERS))
    game.report_for(10, "game.act")
    assert 75 <= game.workload.utilization.percent <= 90
    assert game.workload.hot_spot.startswith("room or object (match ") == is_hot


@pytest.mark.parametrize("is_crowded", [True, False])
def test_one_zone_that_causes_the_load_is_named(game, monkeypatch, is_crowded):
    if is_crowded:
        monkeypatch.setitem(globals(), "CORNERS", CORNERS[:1] * len(PLAYERS))
    game.join("realm")
    game.cores.update(inputs=0.8)
    game.report_for(10, "realm.act")
    assert game.workload.hot_spot.startswith("zone of realm") == is_crowded


def test_changes_that_nobody_awaits_share_the_commit_of_the_next_frames(game):
    game.join("realm")
    queue, head = game.primary.worker.queue, game.primary.worker.queue.head
    for step in range(40):
        game.send([game.input(1, "realm.dig")], step / 100)
    game.play(0.5, calls=0)
    assert 4 <= queue.head - head <= 8 and game.acks[1] == 40
    for step in range(10):
        game.send([game.input(1, "realm.dig"), game.call(2, "game.trade")], step / 100)
    game.play(0.2, calls=0)
    assert len(game.waits) == 10 and max(game.waits) < 0.01


@pytest.fixture
def deferring(game):
    """A world in which no input runs on arrival."""
    game.join("realm")
    game.group.input_runs.budgets.must_defer = lambda now: True
    return game


def test_late_monsters_leave_the_time_between_ticks_to_deferred_inputs(deferring):
    game = deferring
    game.cores.update(thinks=0.3)
    for zone in game.group.worlds.zones.awake.values():
        for entry in zone.entries.values():
            if entry.body and not entry.user:
                zone.schedule_think(entry, 0.0)
    while not game.frames or not game.group.worlds.ticks._due_thinks:
        game.play(0.002, calls=0)
    game.send([game.input(1, "realm.act")])
    game.play(0.03, calls=0)
    assert game.ran["inputs", 1] == [1]


def test_a_full_queue_keeps_the_last_move(deferring):
    game = deferring
    game.send([game.input(1, name) for name in ["avatar.walk"] * 2 + ["realm.act"] * 100])
    game.play(0.3)
    assert game.ran["moves", 1] == [2] and game.acks[1] == 102
    assert game.ran["inputs", 1] == list(range(104 - MAX_INPUTS_PER_PLAYER, 103))


def test_of_stale_inputs_the_last_of_each_kind_runs(deferring):
    game = deferring
    game.cores.update(inputs=200)  # the first makes the others stale
    game.send(
        [game.input(2, "realm.act"), *(game.input(1, name) for name in ["avatar.walk", "realm.act"] * 3)]
    )
    game.play(2)
    assert (game.ran["moves", 1], game.ran["inputs", 1]) == ([5], [6])


def test_a_deferred_input_that_is_invalid_is_rejected(deferring):
    deferring.send([deferring.input(1, "realm.fly")])
    deferring.play(0.3)
    assert deferring.events[-1]["error"] == "unknown_method" and deferring.acks[1] == 1


def test_deferred_inputs_end_with_their_join(deferring):
    game = deferring
    rejoin = [game.call(1, name, room="realm") for name in ("room.leave", "room.join")]
    game.send([game.input(1, "realm.act"), *rejoin])
    game.play(0.3)
    assert game.ran["inputs", 1] == [] and game.acks[1] is None
