"""A crowd gets in at the rate of its hooks, and players keep playing. Hooks advance a simulated clock."""

from collections import Counter
from itertools import count

import pytest

from connserver import Context, Login, Object, Plugin, Result
from connserver.cluster.messages import RequestKind, Requests
from connserver.protocol.ids import even_groups, named_id
from partition.messages.callers import SYSTEM_CALLER
from partition.serving import intake, request_queue
from partition.serving.intake import TIME_SLICE_S
from partition.serving.request_queue import NEWCOMERS_WINDOW
from tests.support.primary import GRANT, PrimaryHarness, name_in
from tests.support.shards import as_gateway

HOOK_S = 0.2
PLAYER = 1


class Game(PrimaryHarness):
    def __init__(self, folder):
        plugin = Plugin("game", "1")
        self.ran = Counter()
        self.hook_s = 0.0
        self.greets = False
        self.connections = (at for at in count(2) if even_groups(2).of(named_id("user", f"u{at}")) == 0)

        def run(name, seconds):
            self.ran[name] += 1
            self.loop.now += seconds

        @plugin.internal
        def greet(ctx: Context, me: Object) -> None:
            pass

        @plugin.on_join
        def on_join(ctx: Context, me: Object) -> None:
            run("join", self.hook_s)
            if self.greets:
                ctx.call(ctx.objects.user(name_in(1, 2)), greet)

        @plugin.on_lost
        def on_lost(ctx: Context, me: Object) -> None:
            run("lost", self.hook_s)

        @plugin.on_back
        def on_back(ctx: Context, me: Object) -> None:
            run("back", self.hook_s)

        @plugin.on_expire
        def on_expire(ctx: Context, me: Object) -> None:
            run("expire", self.hook_s)

        @plugin.method("game.work")
        def work(ctx: Context, me: Object, name: str, seconds: float) -> None:
            run(name, seconds)

        @plugin.background
        def verify(token: str) -> Login:
            return Login()

        @plugin.internal
        def accept(ctx: Context, user: str, result: Result) -> Login:
            return Login()

        @plugin.login
        def login(ctx: Context, user: str, token: str):
            return ctx.background(verify, token=token, then=accept)

        super().__init__(folder, groups=2, plugin=plugin)
        self.has_lease = True
        self.open()
        self.login(name_in(0, 2), PLAYER)
        self.ran.clear()

    def receive(self, kind, bodies):
        """Receive one request from each of these connections."""
        self._numbers[b"gw"] += 1
        sequences = [next(self._sequences) for _ in bodies]
        packed = [as_gateway(kind, body, at) for at, body in bodies.items()]
        kinds = [int(kind)] * len(bodies)
        self.worker.receive(
            b"gw", Requests(GRANT, self._numbers[b"gw"], 0, [*bodies], kinds, sequences, packed)
        )

    def arrive(self, size, **fields):
        clients = [next(self.connections) for _ in range(size)]
        self.receive(RequestKind.LOGIN, {at: {"user": f"u{at}", **fields} for at in clients})
        return clients

    def resume(self, tokens):
        bodies = {next(self.connections): {"resume": token, "message": {}} for token in tokens}
        self.receive(RequestKind.RESUME, bodies)
        return list(bodies)

    def close(self, clients):
        self.receive(RequestKind.GONE, dict.fromkeys(clients))

    def disconnected_sessions(self, size):
        clients = self.arrive(size)
        tokens = [self.group.sessions.at(70, at).token for at in clients]
        self.close(clients)
        return tokens

    def work(self, clients, seconds, name="work"):
        call = {"msg": "game.work", "name": name, "seconds": seconds}
        self.receive(RequestKind.CALL, dict.fromkeys(clients, call))

    def step(self, seconds=0.05):
        self.ack(0)
        self.loop.run(seconds)
        self.worker.committed(self.worker.queue.head)

    def play(self, seconds):
        """Let the player call again and again, and return the longest time from one call to the next."""
        longest = 0.0
        until = self.loop.now + seconds
        while (began := self.loop.now) < until:
            moves = self.ran["move"]
            self.work([PLAYER], 0, "move")
            self.step()
            while self.ran["move"] == moves and self.loop.now < until:
                self.step()
            longest = max(longest, self.loop.now - began)
        self.check()
        return longest

    def inside(self, clients):
        return [at for at in clients if self.group.sessions.at(70, at)]


@pytest.fixture
def game(tmp_path, monkeypatch):
    monkeypatch.setattr(intake, "TIME_SLICE_S", TIME_SLICE_S)
    return Game(tmp_path)


def test_a_crowd_enters_in_order_while_a_player_gets_replies(game, monkeypatch):
    monkeypatch.setattr(request_queue, "MAX_BYTES", 2_000)
    game.hook_s = HOOK_S
    clients = game.arrive(100)
    assert game.play(10) < 1
    assert game.inside(clients) == clients[: game.ran["join"]]
    game.play(10)
    assert game.inside(clients) == clients


def test_no_hook_runs_for_a_client_that_has_given_up(game):
    game.hook_s = HOOK_S
    game.close(game.arrive(50)[1:])
    game.play(2)
    assert (game.ran["join"], game.ran["lost"]) == (1, 0)


@pytest.mark.parametrize(("waited_s", "calls"), [(0, 1), (3, 0)])
def test_a_call_behind_a_login_runs_if_its_sender_never_meant_to_wait(game, waited_s, calls):
    game.hook_s = HOOK_S
    last = game.arrive(30)[-1:]
    game.work(last, 0)
    game.play(waited_s)
    game.close(last)
    game.play(7)
    assert game.ran["work"] == calls


def test_clients_that_start_over_every_ten_seconds_get_in(game):
    game.hook_s = HOOK_S
    deadlines = {}
    outside = 300
    until = game.loop.now + 1.2 * outside * HOOK_S
    while outside and game.loop.now < until:
        clients = game.arrive(min(outside - len(deadlines), 7))
        deadlines.update(dict.fromkeys(clients, game.loop.now + 10))
        game.step()
        for at in game.inside(deadlines):
            if game.loop.now + 0.5 < deadlines[at]:  # the reply arrives in time
                del deadlines[at]
                outside -= 1
        late = [at for at in deadlines if deadlines[at] <= game.loop.now]
        game.close(late)
        for at in late:
            del deadlines[at]
    assert outside == 0


def test_busy_players_leave_half_of_the_time_to_logins(game):
    players = game.arrive(50)
    game.ran.clear()
    game.hook_s = 0.002
    for _ in range(10):
        game.work(players, 0.002)
    game.arrive(500)
    game.step(0.8)
    assert game.ran["join"] == pytest.approx(game.ran["work"], rel=0.5)


def test_logins_slow_down_while_their_first_calls_are_late(game):
    game.hook_s = 0.005
    waiting = game.arrive(100)
    while waiting:
        for at in game.inside(waiting):
            waiting.remove(at)
            for _ in range(4):
                game.work([at], 0.05)
        game.step()
        assert 0.05 * (4 * game.ran["join"] - game.ran["work"]) < 7


def test_logins_wait_for_another_group_that_their_hooks_keep_busy(game):
    game.greets = True
    game.arrive(100)
    game.play(1)
    assert game.ran["join"] == NEWCOMERS_WINDOW
    for _ in range(5):
        game.worker.outbox_acked(1, game.group.outbox.pending(1).stop - 1)
        game.step()
    assert game.ran["join"] == 100


def test_resumes_go_first_and_their_sessions_do_not_expire(game):
    game.group.sessions._window_s = 2
    *tokens, impatient, forged = game.disconnected_sessions(40)
    game.hook_s = HOOK_S
    logins = game.arrive(100)
    clients = game.resume(tokens)
    game.resume([forged + "0"])
    game.close(game.resume([impatient]))
    game.play(5)
    clients += game.resume([impatient])
    game.play(4)
    assert game.inside(clients) == clients and len(game.inside(logins)) < 20
    assert game.ran["expire"] == 1


@pytest.mark.parametrize("has_gateway_died", [False, True])
def test_a_crowd_that_leaves_and_expires_does_not_hold_up_a_player(game, has_gateway_died):
    game.group.sessions._window_s = 12
    clients = game.arrive(40)
    game.hook_s = HOOK_S
    if has_gateway_died:
        for at in clients:
            game.group.session_services.connections._force_resume(game.group.sessions.at(70, at), 70)
    else:
        game.close(clients)
    assert game.play(25) < 1
    assert game.ran["lost"] == game.ran["expire"] == 40


def test_logins_that_are_verified_together_take_turns_with_a_player(game):
    jobs = []
    game.group._logins._submit = lambda work, caller: jobs.append(work)
    clients = game.arrive(40, proof={"token": "ticket"})
    game.hook_s = HOOK_S
    for work in jobs:
        game.group.background_done(work, SYSTEM_CALLER, Result.of({}, None), game.group.now)
    game.arrive(1, proof={"token": "ticket"})
    assert game.ran["join"] == 1 and len(jobs) == 40
    assert game.play(9) < 1
    assert game.inside(clients) == clients and len(jobs) == 41
