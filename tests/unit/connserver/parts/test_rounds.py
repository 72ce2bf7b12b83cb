"""`Rounds`: the host, the ready check and rematches. `RoomList`: paging and size limits."""

# Without `from __future__ import annotations`, because handlers are annotated with local classes.

from typing import Any, cast

import pytest

from connserver import ClientError, Context, Member, Plugin, RoomObject, shared
from connserver.parts import RoomList, Rounds, room_list
from partition.testing import Client, TestWorld

MAX_ROOMS = 500


def game() -> Plugin:
    plugin = Plugin("game", "1")

    @plugin.room("duel", members=(2, 3), wait_s=None, late=False)
    class Duel(Rounds):
        rounds: int = shared(0)

        def begin_round(self, ctx: Context) -> None:
            self.rounds += 1
            ctx.timer("end").set(self.end_round, after_s=60)

    return plugin


def room_of_three(world: TestWorld) -> tuple[str, list[Client]]:
    clients = [world.login(name) for name in ("zoe", "ann", "bob")]
    (room,) = {client.join("duel") for client in clients}
    return room, clients


def test_a_round_begins_when_all_are_ready_or_the_host_starts_it() -> None:
    world = TestWorld([game()])
    room, (zoe, ann, bob) = room_of_three(world)
    assert ann.shared(room)["host"] == "zoe"
    assert ann.call("round.start", room=room)["code"] == "not_host"
    for client in (ann, bob):
        client.call("round.ready", room=room)
    ann.call("round.ready", room=room, ready=False)
    zoe.call("round.ready", room=room)
    assert not bob.shared(room)["playing"]
    for step in world.steps_of(lambda: ann.call("round.ready", room=room)):
        assert bob.shared(room)["playing"] and bob.shared(room)["rounds"] == 1, step
    assert zoe.call("round.start", room=room)["code"] == "playing"
    world.advance(61)
    assert zoe.call("round.start", room=room)["status"] == 0, "a rematch"
    assert bob.shared(room) == {
        "host": "zoe", "playing": True, "rounds": 2, "ready": {"zoe": False, "ann": False, "bob": False},
    }  # fmt: skip
    world.check()


def test_the_host_changes_after_a_long_disconnect_but_not_a_short_one() -> None:
    world = TestWorld([game()])
    room, (zoe, ann, bob) = room_of_three(world)
    world.drop(zoe)
    world.advance(10)
    world.resume(zoe)
    world.advance(10)
    assert ann.shared(room)["host"] == "zoe"
    world.drop(zoe)
    for client in (ann, bob):
        client.call("round.ready", room=room)
    world.advance(10)
    assert not ann.shared(room)["playing"], "it may come back"
    world.advance(10)
    assert ann.shared(room)["host"] == "ann" and ann.shared(room)["playing"]
    world.resume(zoe)
    assert list(cast(Any, zoe.shared(room)["ready"])) == ["ann", "bob", "zoe"]
    ann.call("room.leave", room=room)
    assert zoe.shared(room)["host"] == "bob"
    world.check()


def test_a_kicked_member_cannot_rejoin_and_a_lone_member_cannot_start() -> None:
    world = TestWorld([game()])
    room, (zoe, ann, bob) = room_of_three(world)
    assert zoe.call("round.remove", room=room, player="eve")["code"] == "no_player"
    for client in (ann, bob):
        zoe.call("round.remove", room=room, player=client.user)
        assert client.events()[-1]["reason"] == "removed"
    with pytest.raises(ClientError, match="the host has removed you"):
        ann.join(room)
    assert zoe.call("round.start", room=room)["code"] == "too_few"
    assert zoe.call("round.ready", room=room)["status"] == 0
    assert not zoe.shared(room)["playing"]
    world.check()


def test_the_round_begins_when_a_ready_member_comes_back() -> None:
    world = TestWorld([game()])
    room, (zoe, ann, bob) = room_of_three(world)
    bob.call("room.leave", room=room)
    zoe.call("round.ready", room=room)
    world.drop(zoe)
    world.advance(2)
    ann.call("round.ready", room=room)
    assert not ann.shared(room)["playing"]
    world.resume(zoe)
    assert ann.shared(room)["playing"]


def test_a_flaky_connection_does_not_extend_the_wait_for_another_member() -> None:
    world = TestWorld([game()])
    room, (zoe, ann, bob) = room_of_three(world)
    world.drop(zoe)
    for _ in range(3):
        world.drop(bob)
        world.advance(6)
        world.resume(bob)
    assert ann.shared(room)["ready"] == {"ann": False, "bob": False}


def test_a_failed_on_leave_does_not_leave_a_host_who_is_gone() -> None:
    plugin = Plugin("game", "1")

    @plugin.room("duel", members=(2, 3), wait_s=None)
    class Duel(Rounds):
        def on_leave(self, ctx: Context, member: Member) -> None:
            super().on_leave(ctx, member)
            raise KeyError(member.key)

    world = TestWorld([plugin])
    room, (zoe, ann, _) = room_of_three(world)
    zoe.call("room.leave", room=room)
    assert ann.call("round.start", room=room)["status"] == 0


# --- the list of rooms ---


def ask(client: Client, **fields: Any) -> Any:
    """A page of the list."""
    return client.call("matches.list", **fields)


def names_of(page: Any) -> list[str]:
    return [row["room"] for row in page["rooms"]]


def listed() -> tuple[Plugin, RoomList]:
    plugin = Plugin("game", "1")
    running = RoomList(plugin, "matches", by="mode")

    @plugin.room("match")
    class Match(RoomObject):
        def on_join(self, ctx: Context, member: Member, mode: str = "duel", about: str = "") -> None:
            running.show(ctx, self, mode=mode, players=len(ctx.room().members()), about=about)

        def on_end(self, ctx: Context) -> None:
            running.hide(ctx, self)

    return plugin, running


def test_running_matches_are_listed_in_pages() -> None:
    world = TestWorld([listed()[0]])
    ann, bob = world.login("ann"), world.login("bob")
    assert ask(ann) == {"msg": "matches.list", "id": 1, "status": 0, "rooms": [], "next": 0}
    for number in range(25):
        ann.join(f"match:{number}", mode="race" if number % 5 == 0 else "duel")
    bob.join("match:3")  # stays where it is
    world.advance(1)
    page = ask(bob, count=10)
    assert names_of(page) == [f"match:{number}" for number in range(24, 14, -1)]
    for number in range(10, 20):
        ann.call("room.leave", room=f"match:{number}")
    world.advance(700)
    rest = ask(bob, after=page["next"])
    assert names_of(rest) == [f"match:{number}" for number in range(9, -1, -1)]
    assert rest["rooms"][6] == {"room": "match:3", "mode": "duel", "players": 2, "about": ""}
    races = ask(bob, only="race", count=2)
    assert names_of(races) == ["match:20", "match:5"]
    assert names_of(ask(bob, only="race", after=races["next"])) == ["match:0"]
    world.check()


@pytest.mark.slow
def test_large_entries_neither_empty_nor_overfill_the_list() -> None:
    world = TestWorld([listed()[0]])
    for number in range(90):
        world.login(f"u{number}").join(f"match:{number}", about="😀" * 3_500)
    ann = world.login("ann")
    world.check()
    reply = ann.call("room.join", room="match:huge", about="x" * 60_000)
    assert "the limit is 16000" in world.incidents[reply["incident"]]
    assert names_of(ask(ann, count=2)) == ["match:89", "match:88"]


def test_a_full_list_evicts_the_oldest_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(room_list, "MAX_ROOMS", MAX_ROOMS)
    world = TestWorld([listed()[0]])
    ann = world.login("ann")
    ann.join("match:first")
    (oid,) = world.all("matches-rooms")
    names = [f"match:{number:010}" for number in range(MAX_ROOMS)]
    world.put(
        oid,
        numbers={name: number for number, name in enumerate(names)},
        values=dict.fromkeys(names, "duel"),
        shown={name: {"mode": "duel", "players": 2, "about": ""} for name in names},
        chars=0,
    )
    ann.join("match:last")
    assert len(world.fields(oid)["numbers"]) == MAX_ROOMS
    world.put(oid, chars=699_999)
    ann.join("match:long", about="x" * 5_000)
    assert MAX_ROOMS - 100 < len(world.fields(oid)["numbers"]) < MAX_ROOMS
    assert names_of(ask(ann, count=3)) == ["match:long", "match:last", names[-1]]
    world.check()
