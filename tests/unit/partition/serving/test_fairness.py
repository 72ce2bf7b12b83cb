"""Under load, users take turns by the time that their requests use. Handlers advance a simulated clock."""

from collections import Counter
from itertools import count
from random import Random

import pytest

from connserver import Context, Object, Plugin
from connserver.cluster.messages import OpenStream, OutboxBatch, RequestKind, Requests
from partition.serving import intake, request_queue
from partition.serving.intake import TIME_SLICE_S
from partition.serving.send_windows import MIN_WINDOW
from tests.support.primary import GRANT, PrimaryHarness, name_in
from tests.support.shards import as_gateway

FLOODER, ANN, BOB = range(1, 9), 9, 10


class Game(PrimaryHarness):
    """Connections 1 to 8 belong to one user. `ran` lists (connection, sequence, milliseconds)."""

    def __init__(self, folder):
        plugin = Plugin("game", "1")
        self.ran = []

        @plugin.internal
        def elsewhere(ctx: Context, me: Object) -> None:
            pass

        @plugin.method("game.work")
        def work(ctx: Context, me: Object, at: int, sequence: int, ms: float, remote: bool) -> None:
            self.loop.now += ms / 1000
            self.ran.append((at, sequence, ms))
            if remote:
                ctx.call(ctx.objects.user(name_in(1, 2)), elsewhere)

        super().__init__(folder, groups=2, plugin=plugin)
        self.has_lease = True
        self.open()
        for connection in FLOODER:
            self.login("flooder", connection)
        self.login("ann", ANN)
        self.login("bob", BOB)

    def calls(self, connection, number, ms, remote=False):
        fields = {"msg": "game.work", "at": connection, "ms": ms, "remote": remote}
        sequences = [next(self._sequences) for _ in range(number)]
        return [(connection, RequestKind.CALL, each, {**fields, "sequence": each}) for each in sequences]

    def closed(self, connection):
        return [(connection, RequestKind.GONE, next(self._sequences), {})]

    def receive(self, rows):
        self._numbers[b"gw"] += 1
        rows = [(at, int(kind), sequence, as_gateway(kind, body, at)) for at, kind, sequence, body in rows]
        columns = map(list, zip(*rows, strict=True))
        self.worker.receive(b"gw", Requests(GRANT, self._numbers[b"gw"], 0, *columns))

    def reconnect(self):
        self._numbers[b"gw"] = 0
        self.worker.receive(b"gw", OpenStream("gw-n1-0", 70, GRANT, self.worker.queue.commit, attempt=2))

    def flood(self, number=20, ms=5, remote=False):
        return [row for connection in FLOODER for row in self.calls(connection, number, ms, remote)]

    def confirm(self, number):
        """Let the other group confirm so many more messages."""
        self.commit()
        self.worker.outbox_acked(1, self.group.outbox.pending(1).start + number - 1)
        self.commit()

    def sequences(self, connection):
        return [sequence for at, sequence, _ in self.ran if at == connection]


@pytest.fixture
def game(tmp_path, monkeypatch):
    monkeypatch.setattr(intake, "TIME_SLICE_S", TIME_SLICE_S)
    return Game(tmp_path)


@pytest.mark.parametrize("batch", [1, 160])
def test_calls_and_logins_overtake_a_flood(game, batch):
    rows, began = game.flood(), game.loop.now
    for first in range(0, len(rows), batch):
        game.receive(rows[first : first + batch])
    game.receive([*game.calls(ANN, 1, 0), (11, RequestKind.LOGIN, 1, {"user": "cy", "roles": []})])
    game.loop.run(0.01)
    assert game.sequences(ANN) and game.group.sessions.at(70, 11)
    assert game.loop.now - began < 0.05 and False not in game.reading


def test_shares_depend_on_time_and_not_on_calls_or_connections(game):
    game.receive(game.flood(40) + game.calls(ANN, 1000, 0.5) + game.calls(BOB, 50, 20))
    game.loop.run(0.9)
    used = Counter()
    for connection, _, ms in game.ran:
        used[max(connection, FLOODER[-1])] += ms
    assert len(used) == 3 and max(used.values()) < 2.2 * min(used.values())


def test_a_flood_alone_gets_all_the_time(game):
    game.receive(game.flood())
    game.loop.run(160 * 0.005)
    assert len(game.ran) == 160


def test_calls_behind_a_login_are_charged_to_its_user(game):
    for at in range(11, 18):
        game.receive([(at, RequestKind.LOGIN, 1, {"user": "bob", "roles": []}), *game.calls(at, 20, 5)])
    game.receive(game.calls(ANN, 20, 5))
    game.loop.run(0.25)
    assert len(game.sequences(ANN)) == 20


def test_held_calls_take_turns_too(game):
    for at, kind, sequence, body in game.calls(ANN, 50, 5) + game.calls(BOB, 1, 0):
        game.group.held.hold((70, at), sequence, as_gateway(kind, body, at))
    game.group.executor.soon(game.group.client_calls._retry_held((70, ANN)))
    game.loop.run(2)
    assert len(game.ran) == 51 and [at for at, *_ in game.ran].index(BOB) < 5


@pytest.mark.slow(after=3)
@pytest.mark.parametrize("seed", range(10))
def test_each_connection_keeps_its_order_and_every_call_runs_once(game, seed, monkeypatch):
    random, sent = Random(seed), []
    monkeypatch.setattr(request_queue, "MAX_BYTES", random.choice([2_000, 1 << 20]))
    for _ in range(40):
        at, ms = random.randint(1, BOB), random.choice([0, 0.3, 5])
        rows = game.calls(at, random.randint(1, 12), ms, remote=not sent or random.random() < 0.4)
        sent += rows
        game.receive(rows)
        game.check()
        random.choice([game.loop.run, lambda: game.confirm(3), lambda: None])()
    for _ in range(40):
        game.loop.run(0.02)
        game.confirm(1000)
    for connection in range(1, BOB + 1):
        assert game.sequences(connection) == [sequence for at, _, sequence, _ in sent if at == connection]


def test_a_full_queue_stops_reading(game, monkeypatch):
    monkeypatch.setattr(request_queue, "MAX_BYTES", 2_000)
    game.receive(game.flood())
    game.receive(game.calls(ANN, 1, 0))
    assert game.reading == [False]
    game.loop.run(1)
    assert game.reading[-1] and len(game.ran) == 161


def test_a_new_stream_replaces_the_queued_requests_except_those_of_closed_connections(game):
    resent, forgotten = game.calls(ANN, 10, 5), game.calls(BOB, 10, 5)
    game.receive(resent + forgotten + game.closed(BOB))
    before = game.sequences(ANN)
    game.reconnect()
    game.loop.run(0.2)
    assert game.sequences(ANN) == before and len(game.sequences(BOB)) == 10
    game.receive(resent)
    game.loop.run(0.2)
    assert game.sequences(ANN) == [sequence for _, _, sequence, _ in resent]


def test_a_resent_request_that_is_answered_while_it_waits_does_not_run(game):
    game.reconnect()
    rows = game.calls(ANN, 10, 5)
    game.receive(rows)
    game.worker.streams.of_gateway(70).is_caught_up = True
    game.ack(0)
    game.group.reply_sender.send((70, ANN, rows[-1][2]), b"\x80")
    game.loop.run(0.2)
    assert len(game.ran) == 9
    game.ack(0)
    assert not game.worker._gateways.resending


def test_a_handoff_does_not_wait_for_the_queue_which_continues_if_it_is_cancelled(game):
    game.receive(game.flood())
    game.worker.drain()
    game.commit()
    game.loop.run(0.1)
    assert game.log.drains == 1 and len(game.ran) < 5
    game.worker.resume()
    game.loop.run(1)
    assert len(game.ran) == 160


def test_a_flood_of_expensive_calls_to_another_group_waits_in_its_own(game):
    game.receive(game.flood(ms=0, remote=True) + game.calls(ANN, 1, 0, remote=True))
    game.loop.run()
    assert game.sequences(ANN) and len(game.ran) == MIN_WINDOW + 1
    for _ in range(40):
        game.loop.run(0.02)
        game.confirm(4)
        assert len(game.group.outbox.pending(1)) <= 2 * MIN_WINDOW + 1
    assert len(game.ran) == 161


def test_cheap_calls_to_another_group_open_the_window(game):
    game.receive(game.calls(ANN, 100, 0, remote=True))
    for round_trips in count():
        if len(game.ran) == 100:
            break
        assert round_trips < 6
        game.confirm(1000)


def test_slices_of_another_groups_messages_are_short_unless_other_work_would_starve_them(game):
    game.group.outbox_message = lambda *message: setattr(game.loop, "now", game.loop.now + 0.003)
    batch = OutboxBatch(GRANT, 1, 0, 1, list(range(1, 41)), [b""] * 40)
    run_slice, slices_ms = game.worker._intake.outbox_messages(batch, lambda: None), []
    for other_work_s in (0, 0, 0.005, 1, 0):
        began = game.loop.now = game.loop.now + other_work_s
        assert not run_slice()
        slices_ms.append(round((game.loop.now - began) * 1000))
    assert slices_ms == [6, 6, 12, 21, 6]


def test_a_group_without_a_primary_blocks_nobody(game):
    game.receive(game.calls(ANN, 20, 0, remote=True))
    game.group.outbox.unserved_s = lambda group: 0.0
    game.loop.run()
    assert len(game.ran) == 20
