"""`Rounds` as a lobby: it closes and opens, reports a refused start, and lets the host remove spectators."""

from itertools import count
from typing import Any

import pytest

from connserver import Context, Member, Object, Plugin, Ref, Refused, method, shared
from connserver.cluster.feature_levels import OLDEST
from connserver.parts import Invitations, Rounds
from connserver.protocol.ids import named_id, partition_of
from connserver.testing import Client, TestWorld
from partition.features.rooms import room_registry

ROUND_S = 60
REFUSAL = {"code": "one_team", "reason": "a battle needs two teams"}


def game(*, teams: int = 1, **options: Any) -> Plugin:
    plugin = Plugin("game", "1")
    Invitations(plugin, "friends", "lobby")

    @plugin.room("lobby", **{"members": (1, 4), "wait_s": None, "late": False, **options})
    class Lobby(Rounds):
        rounds: int = shared(0)
        divisor: int = 1

        def begin_round(self, ctx: Context) -> None:
            self.rounds += 1 // self.divisor
            if len(self.ready) < teams:
                raise Refused(**REFUSAL)
            ctx.timer("end").set(self.end_round, after_s=ROUND_S)

        def on_watch(self, ctx: Context, member: Member) -> None:
            pass

        @method("lobby.fill")
        def fill(self, ctx: Context, member: Member) -> None:
            ctx.bot("bot").join(self.named)

        @method("lobby.lock")
        def lock(self, ctx: Context, member: Member) -> None:
            ctx.room().lock()

    return plugin


def refusal(client: Client, room: str, **fields: Any) -> Any:
    return client.call("room.join", room=room, **fields).get("code")


def refused_starts(client: Client) -> list[Any]:
    return [(event["room"], event["refusal"]) for event in client.events() if event["msg"] == "round.refused"]


def lobby(world: TestWorld) -> tuple[Client, str]:
    host = world.login("host")
    return host, host.join("lobby")


def test_newcomers_are_out_during_a_round_and_admitted_between_rounds() -> None:
    world = TestWorld([game()])
    host, room = lobby(world)
    for name in ("ann", "bob"):
        host.call("round.start", room=room)
        world.restart(1)
        newcomer = world.login(name)
        assert refusal(newcomer, room) == "started"
        world.advance(ROUND_S + 1)
        world.restart(1)
        assert newcomer.join("lobby") == room
    world.check()


@pytest.mark.parametrize("wait_s", [0, 5])
def test_matchmaking_skips_a_finished_match_that_would_not_start_again(wait_s: float) -> None:
    world = TestWorld([game(wait_s=wait_s)])
    host, room = lobby(world)
    world.advance(wait_s + ROUND_S + 1)
    assert (host.shared(room)["rounds"], host.shared(room)["playing"]) == (1, False)
    newcomer = world.login("ann")
    assert refusal(newcomer, room) == "started"
    other = newcomer.join("lobby")
    world.advance(wait_s + 1)
    assert newcomer.shared(other)["playing"]


def test_an_invited_friend_waits_for_the_end_of_the_round() -> None:
    world = TestWorld([game()])
    host, friend = world.login("host"), world.login("friend")
    opened = host.call("friends.open")
    room = opened["room"]
    host.call("round.start", room=room)
    friend.call("friends.enter", invitation=opened["invitation"])
    assert refusal(friend, room) == "started"
    world.advance(ROUND_S + 1)
    assert refusal(friend, room) is None
    assert refusal(world.login("stranger"), room) == "private"
    host.call("round.remove", room=room, player="friend")
    assert friend.call("friends.enter", invitation=opened["invitation"])["code"] == "removed"
    assert refusal(friend, room) == "removed"


@pytest.mark.parametrize("rooms_per_page", [1, 1_024])
def test_the_next_user_of_an_erased_name_is_a_stranger(
    rooms_per_page: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(room_registry, "ERASED_PAGE", rooms_per_page)
    plugin = game()

    @plugin.method("game.erase")
    def erase(ctx: Context, me: Object) -> None:
        ctx.erase_user(me)

    world = TestWorld([plugin], groups=2)
    ann, bob = world.login("ann"), world.login("bob")
    host, locked = lobby(world)
    ann.join(locked)
    host.call("round.start", room=locked)
    private = []
    for name in ("cid", "dan", "eve", "fay"):
        opened = world.login(name).call("friends.open")
        private.append(opened["room"])
        for friend in (ann, bob):
            friend.call("friends.enter", invitation=opened["invitation"])
        world.advance(2)
    ann.start("game.erase")
    world.advance(1)
    world.restart(1)
    newcomer = world.login("ann")
    assert refusal(newcomer, locked) == "started"
    for room in private:
        assert (refusal(newcomer, room), refusal(bob, room)) == ("private", None)
    world.check()


def test_only_a_player_of_the_running_round_can_return_to_it() -> None:
    world = TestWorld([game()])
    host, room = lobby(world)
    ann = world.login("ann")
    ann.join(room)
    host.call("round.start", room=room)
    ann.call("room.leave", room=room)
    assert refusal(ann, room) is None
    ann.call("room.leave", room=room)
    world.advance(ROUND_S + 1)
    host.call("round.start", room=room)
    assert refusal(ann, room) == "started"


def test_by_default_players_can_join_a_round() -> None:
    world = TestWorld([game(late=True)])
    host, room = lobby(world)
    host.call("round.start", room=room)
    assert world.login("ann").join("lobby") == room


@pytest.mark.parametrize("late", [False, True])
def test_the_end_of_a_round_keeps_the_lock_of_the_game(late: bool) -> None:
    world = TestWorld([game(late=late)])
    host, room = lobby(world)
    host.call("lobby.lock", room=room)
    host.call("round.start", room=room)
    world.advance(ROUND_S + 1)
    assert refusal(world.login("ann"), room) == "locked"


def test_during_an_upgrade_a_started_room_stays_closed() -> None:
    world = TestWorld([game()])
    world._cluster.set_level(OLDEST)
    host, room = lobby(world)
    assert host.call("round.start", room=room)["status"] == 0
    world.advance(ROUND_S + 1)
    assert refusal(world.login("ann"), room) == "started"


@pytest.mark.parametrize("gateway", [False, True])
def test_a_refusal_answers_the_start_despite_a_crash(gateway: bool) -> None:
    world = TestWorld([game(teams=2)])
    host, room = lobby(world)
    replies = []
    for step in world.steps_of(lambda: replies.append(host.call("round.start", room=room)), gateway=gateway):
        assert REFUSAL.items() <= replies[-1].items(), step
        assert world.login("ann").join("lobby") == room
        assert host.call("round.start", room=room)["status"] == 0
        assert host.shared(room)["rounds"] == 1
    assert not world.discarded
    assert not world.incidents


def test_the_host_hears_of_a_refusal_when_everyone_is_ready() -> None:
    world = TestWorld([game(teams=3)])
    host, room = lobby(world)
    ann = world.login("ann")
    ann.join(room)
    for player in (host, ann):
        player.call("round.ready", room=room)
    assert refused_starts(host) == [(room, REFUSAL)]
    assert not refused_starts(ann)
    bob = world.login("bob")
    bob.join(room)
    for player in (host, ann, bob):
        player.call("round.ready", room=room)
    assert host.shared(room)["playing"]


def test_a_refused_automatic_start_is_repeated_at_the_next_join() -> None:
    world = TestWorld([game(teams=2, wait_s=1)])
    host, room = lobby(world)
    world.advance(5)
    assert refused_starts(host) == [(room, REFUSAL)]
    assert world.login("ann").join("lobby") == room
    assert host.shared(room)["playing"]
    assert refusal(world.login("bob"), room) == "started"


def test_a_failed_start_leaves_the_lobby_open_until_its_retry_succeeds() -> None:
    world = TestWorld([game()])
    host, room = lobby(world)
    (oid,) = world.all("lobby")
    world.put(oid, divisor=0)
    host.call("round.start", room=room)
    assert refusal(world.login("ann"), room) is None
    world.put(oid, divisor=1)
    host.call("round.start", room=room)
    assert host.shared(room)["rounds"] == 1
    assert refusal(world.login("bob"), room) == "started"


def test_automatic_starts_that_wait_for_a_loan_start_one_round() -> None:
    plugin = Plugin("game", "1")

    @plugin.kind("player", user=True)
    class Player(Object):
        gold: int = 0

    @plugin.method("game.pay")
    def pay(ctx: Context, me: Player, other: Player) -> None:
        other.gold += 1

    @plugin.room("lobby", members=(1, 4), wait_s=1)
    class Lobby(Rounds):
        rounds: int = shared(0)

        def begin_round(self, ctx: Context) -> None:
            self.rounds += 1
            ctx.objects.get(Ref[Player](banker.oid)).gold += 1

    world = TestWorld([plugin])
    host, room = lobby(world)
    partition = partition_of(named_id("room", room))
    names = (f"banker{number}" for number in count())
    banker = world.login(next(name for name in names if partition_of(named_id("user", name)) == partition))
    visitor = world.login("visitor", apart_from=banker)
    ann = world.login("ann", apart_from=visitor)
    with world.hold(visitor.group):
        visitor.start("game.pay", other=banker.oid)
        world.advance(1.1)
        ann.join(room)
        assert not ann.shared(room)["playing"]
    assert host.shared(room)["rounds"] == 1


@pytest.mark.parametrize("names", [True, False])
def test_the_host_removes_a_spectator_during_a_round_for_good(names: bool) -> None:
    world = TestWorld([game(names=names)])
    host, room = lobby(world)
    ann, fan = world.login("ann"), world.login("fan")
    anns_key = ann.call("room.join", room=room)["key"]
    host.call("round.start", room=room)
    key = fan.call("room.join", room=room, watch=True)["key"]
    assert host.call("round.spectators", room=room)["result"] == [key]
    assert ann.call("round.spectators", room=room)["code"] == "not_host"
    assert ann.call("round.remove", room=room, player=key)["code"] == "not_host"
    assert host.call("round.remove", room=room, player=anns_key)["code"] == "playing"
    assert host.call("round.remove", room=room, player=key)["status"] == 0
    assert fan.events()[-1]["reason"] == "removed"
    world.advance(ROUND_S + 1)
    world.restart(1)
    assert refusal(fan, room, watch=True) == "removed"
    assert refusal(fan, room) == "removed"
    assert fan.join("lobby") != room
    world.check()


def test_a_stored_list_of_removed_players_bars_them() -> None:
    world = TestWorld([game()])
    _, room = lobby(world)
    ann = world.login("ann")
    (oid,) = world.all("lobby")
    world.put(oid, removed=[ann.oid])
    world.restart(1)
    assert refusal(ann, room) == "removed"


def test_a_player_who_left_a_locked_lobby_has_no_part_in_the_next_round() -> None:
    world = TestWorld([game()])
    host, room = lobby(world)
    ann = world.login("ann")
    ann.join(room)
    host.call("lobby.lock", room=room)
    ann.call("room.leave", room=room)
    host.call("round.start", room=room)
    assert refusal(ann, room) == "locked"


def test_a_start_that_fails_tells_the_host_and_does_not_happen_later() -> None:
    world = TestWorld([game()])
    host, room = lobby(world)
    world.put(room, divisor=0)
    assert host.call("round.start", room=room)["error"] == "plugin_error"
    assert refused_starts(host)[0][1]["code"] == "plugin_error"
    world.put(room, divisor=1)
    world.use([game()])
    world.advance(30)
    assert not host.shared(room)["playing"] and not world.parked


def test_a_bot_is_neither_the_host_nor_waited_for() -> None:
    world = TestWorld([game()])
    host, room = lobby(world)
    host.call("lobby.fill", room=room)
    ann = world.login("ann")
    ann.join(room)
    host.call("room.leave", room=room)
    assert ann.shared(room)["host"] == "ann"
    ann.call("round.ready", room=room)
    assert ann.shared(room)["playing"]
    world.check()


def test_a_bot_that_fills_the_lobby_starts_the_round_of_a_ready_player() -> None:
    world = TestWorld([game(members=(2, 4))])
    host, room = lobby(world)
    host.call("round.ready", room=room)
    assert not host.shared(room)["playing"]
    host.call("lobby.fill", room=room)
    world.advance(0.1)
    assert host.shared(room)["playing"]
    world.check()


def test_the_game_can_add_a_removed_bot_again() -> None:
    world = TestWorld([game()])
    host, room = lobby(world)
    host.call("lobby.fill", room=room)
    host.call("round.remove", room=room, player="bot")
    assert list(host.shared(room)["ready"]) == ["host"]
    host.call("lobby.fill", room=room)
    assert list(host.shared(room)["ready"]) == ["host", "bot"]


def test_an_automatic_start_that_has_failed_is_repeated() -> None:
    world = TestWorld([game(wait_s=1)])
    host, room = lobby(world)
    world.put(room, divisor=0)
    world.advance(2)
    for name in ("ann", "bob", "cat"):  # the last one fills the room, which causes an attempt of its own
        world.login(name).join("lobby")
    world.advance(10)
    assert len(refused_starts(host)) == 4
    world.put(room, divisor=1)
    world.advance(5)
    assert host.shared(room)["playing"]
