"""A full game admits waiting players in their order of arrival, across all groups."""

from itertools import count
from random import Random

import pytest

from connserver import Context, Plugin, Refused
from connserver.cluster.messages import OutputKind, RequestKind
from connserver.limits import LINE_HOLD_S, LINE_MEMORY_S
from connserver.protocol.ids import named_id
from partition.features.sessions.capacity import line as line_module
from partition.features.sessions.capacity.allocation import SILENT_S
from partition.features.sessions.capacity.line import UPDATES_PER_ROUND
from partition.loading.assembly import assemble
from partition.process.report import backlogs
from partition.serving.commands.operator_requests import operate
from tests.support.primary import name_in
from tests.support.shards import Shards, as_gateway


class Game(Shards):
    """A client is known by its connection, and `logins` has what a gateway would resend."""

    def __init__(self, limit, groups=4):
        plugin = Plugin("game", "1")
        self.banned = set()

        @plugin.admit
        def admit(ctx: Context, user: str) -> None:
            if user in self.banned:
                raise Refused("banned")

        super().__init__(assemble([plugin]), groups)
        self.logins = {}
        self._connections = count(1)
        self.set_limit(limit)

    def set_limit(self, limit):
        operate(self.members[0], "worker.limit_players", {"limit": limit}, self.now)
        self.wait()

    def wait(self, seconds=2.0):
        for _ in range(round(seconds / 0.25)):
            self.now += 0.2
            self.advance(0.05)

    def arrive(self, user="", line=True, **fields):
        client = next(self._connections)
        user = user or f"u{client}"
        self.now += 0.0001
        self.home[client] = self.ranges.of(named_id("user", user))
        self.sequences[client] = 1
        self.logins[client] = {"user": user, "message": {}, "line": line, "arrived": self.now, **fields}
        self.send_login(client)
        return client

    def send_login(self, client):
        body = as_gateway(RequestKind.LOGIN, self.logins[client], client)
        self.members[self.home[client]].request(1, client, RequestKind.LOGIN, 1, body, self.now)

    def crowd(self, size):
        clients = [self.arrive() for _ in range(size)]
        self.wait()
        return clients

    def log_out(self, client, **fields):
        assert self.call(client, "logout", **fields)["status"] == 0
        self.wait()

    def close(self, client):
        self.send(client, RequestKind.GONE, {})

    def outputs(self, client, kind):
        self.settle()
        return [message for each, _, message in self.received.get(client, ()) if each == kind]

    def reply(self, client):
        return next(iter(self.outputs(client, OutputKind.REPLY)), None)

    def places(self, client):
        return [message["place"] for *_, message in self.received.get(client, ()) if "place" in message]

    @property
    def inside(self):
        sessions = [session for group in self.members for session in group.sessions.all()]
        return sorted(session.binding[1] for session in sessions if session.binding)


@pytest.mark.parametrize("groups", [1, 4])
def test_players_enter_in_order_and_see_their_places(groups):
    game = Game(2, groups)
    clients = game.crowd(2) + game.crowd(6)
    assert [game.places(client) for client in clients[2:]] == [[1], [2], [3], [4], [5], [6]]
    for index, client in enumerate(clients):
        assert game.inside == clients[index : index + 2]
        game.log_out(client)
    assert game.places(clients[-1]) == [6, 5, 4, 3, 2, 1]


def test_nobody_waits_while_there_is_room():
    game = Game(100)
    assert [game.arrive() for _ in range(20)] == game.inside


def test_a_line_is_reported_for_a_minute_but_a_wait_for_a_free_slot_is_not():
    game = Game(2)
    game.crowd(2)
    assert not backlogs(game.members[0])
    game.close(*game.crowd(1))
    game.wait()
    assert backlogs(game.members[0]) == ["logins"]
    game.now += 60
    game.wait()
    assert not backlogs(game.members[0])


def test_the_limit_changes_live_and_disconnects_nobody():
    game = Game(1)
    clients = game.crowd(9)
    for limit, inside in ((4, 4), (2, 4), (0, 9)):
        game.set_limit(limit)
        assert game.inside == clients[:inside]


def test_staff_resumes_and_second_sessions_skip_the_line():
    game = Game(1)
    ann, waiting = game.crowd(2)
    game.close(ann)
    game.wait()
    game.home[99] = game.home[ann]
    game.send(99, RequestKind.RESUME, {"resume": game.reply(ann)["resume"], "message": {}})
    assert [game.arrive("u1"), game.arrive(roles=["staff"]), 99] == game.inside
    assert game.reply(waiting) is None


def test_an_expired_session_frees_its_slot_for_a_client_that_is_still_there():
    game = Game(1)
    ann, impatient, patient = game.crowd(3)
    game.close(ann)
    game.close(impatient)
    game.now += 120
    game.wait(3)
    assert game.inside == [patient]


@pytest.mark.parametrize(("away_s", "place"), [(10, 1), (LINE_MEMORY_S, 3)])
def test_a_player_who_returns_soon_keeps_their_place(away_s, place):
    game = Game(1)
    game.close(game.crowd(4)[1])
    game.now += away_s
    game.wait()
    again = game.arrive("u2")
    game.wait()
    assert game.places(again) == [place]
    amendments = [{"arrived": game.logins[2]["arrived"]}] if place == 1 else []
    assert game.outputs(again, OutputKind.ARRIVED) == amendments


def test_a_client_that_cannot_wait_gets_its_turn_by_trying_again():
    game = Game(1)
    (ann,) = game.crowd(1)
    first = game.arrive("old", line=False)
    game.crowd(3)
    game.wait(LINE_HOLD_S)
    refusal = game.reply(first)
    assert refusal["code"] == "full" and refusal["gate"] and refusal["retry_after_ms"] >= 5000
    assert not game.places(first)
    assert named_id("user", "old") not in game.members[game.home[first]].store
    second = game.arrive("old", line=False)
    game.log_out(ann)
    assert game.inside == [second]


def test_the_line_holds_nothing_large_for_long(monkeypatch):
    monkeypatch.setattr(line_module, "LINE_LOGINS", 2)
    game = Game(1, groups=1)
    _, talkative = game.crowd(2)
    large = game.arrive(claims={"text": "x" * 9000})
    game.send(talkative, RequestKind.CALL, {"msg": "ping"})
    assert game.reply(game.arrive())["code"] == "full"
    game.wait(LINE_HOLD_S + 1)
    assert game.reply(talkative)["code"] == game.reply(large)["code"] == "full"


def test_a_ban_or_a_kick_reaches_a_player_in_line():
    game = Game(1)
    ann, banned, kicked, last = game.crowd(4)
    game.banned.add("u2")
    game.members[game.home[kicked]].kick(named_id("user", "u3"))
    game.log_out(ann)
    game.wait()
    assert game.inside == [last]
    assert game.reply(banned)["code"] == "banned" and game.outputs(kicked, OutputKind.CLOSE)


@pytest.mark.parametrize("is_login_first", [False, True])
def test_signing_in_as_another_user_keeps_the_slot(is_login_first):
    game = Game(1)
    guest, *_ = game.crowd(12)
    if is_login_first:
        account = game.arrive("ann")
    game.log_out(guest, next="ann")
    if not is_login_first:
        account = game.arrive("ann")
    assert game.inside == [account]


def test_a_slot_is_not_free_on_its_way_to_another_group():
    game = Game(1)
    guest, _ = game.crowd(2)
    game.wait(3)
    delayed = []

    def deliver(*message):
        if b"slots.pass" in message[-1]:
            return delayed.append(message)
        return Shards._outbox_message(game, *message)

    game._outbox_message = deliver
    name = name_in((game.home[guest] + 1) % 4, 4)
    game.call(guest, "logout", next=name)
    game.wait(1.25)
    Shards._outbox_message(game, *delayed.pop())
    account = game.arrive(name)
    game.wait(4)
    assert game.inside == [account]


def test_a_waiting_user_who_becomes_staff_gets_in():
    game = Game(1)
    ann, _, last = game.crowd(3)
    game.members[game.home[last]].change_roles("u3", ["staff"], [])
    game.wait()
    assert game.inside == [ann, last]


def test_all_waiting_logins_of_a_user_share_a_passed_slot():
    game = Game(1, groups=1)
    guest, _, other_device = game.crowd(3)
    account = game.arrive("u3")
    game.log_out(guest, next="u3")
    assert game.inside == [other_device, account]


def test_one_user_cannot_fill_the_line():
    game = Game(1)
    game.crowd(1)
    for _ in range(50):
        game.arrive("greedy")
    assert game.places(*game.crowd(1)) == [5]


def test_only_a_players_last_session_can_pass_the_slot_on():
    game = Game(1)
    ann, _ = game.crowd(2)
    game.log_out(game.arrive("u1"), next="u2")
    assert game.inside == [ann]


@pytest.mark.parametrize("failed", range(4))
def test_the_limit_and_the_order_survive_a_failover(failed):
    game = Game(3)
    clients = game.crowd(16)
    game.reload(failed)
    for client in reversed(clients[3:]):
        if game.home[client] == failed:
            game.send_login(client)
    game.wait(3)
    assert game.inside == clients[:3]
    game.set_limit(10)
    assert game.inside == clients[:10]


def test_a_group_that_has_missed_a_change_learns_it_later():
    game = Game(0)
    for limit in (5, 0):
        game.lost_groups = {2}
        game.set_limit(limit)
        game.lost_groups = set()
        game.wait(3)
        assert game.members[2].session_services.player_limit.limit == limit


def test_groups_use_their_shares_while_the_first_is_unreachable():
    game = Game(8)
    clients = game.crowd(40)
    game.lost_groups = {0}
    for client in game.inside:
        game.call(client, "logout")
    game.wait(SILENT_S + 4)
    assert [group.sessions.players for group in game.members] == [2, 2, 2, 2]
    assert game.reply(clients[-1]) is None


def test_a_long_line_has_approximate_places_and_few_events():
    game = Game(1)
    game.crowd(1)
    clients = game.crowd(2000)
    for place, client in enumerate(clients, 1):
        assert game.places(client)[-1] == pytest.approx(place, rel=0.1)
    game.received.clear()
    game.set_limit(101)
    assert 0 < sum(len(game.places(client)) for client in clients) <= 4 * 4 * 2 * UPDATES_PER_ROUND


@pytest.mark.parametrize("seed", range(5))
def test_late_and_lost_messages_never_admit_too_many(seed):
    random = Random(seed)
    game = Game(12)
    in_flight = []
    game._outbox_message = lambda *message: in_flight.append(message)
    for _ in range(150):
        if random.random() < 0.1:
            for _ in range(random.randint(1, 8)):
                game.arrive()
        if game.inside and random.random() < 0.4:
            game.call(random.choice(game.inside), "logout")
        for _ in range(random.randint(0, len(in_flight))):
            message = in_flight.pop(0)
            if random.random() < 0.95:
                Shards._outbox_message(game, *message)
        game.wait(0.25)
        assert len(game.inside) <= 12
    del game._outbox_message
    game.crowd(12)
    game.wait(3)
    assert len(game.inside) == 12
