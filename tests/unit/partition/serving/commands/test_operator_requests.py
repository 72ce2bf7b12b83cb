"""Operators' commands on a worker: lists in pages, ending sessions, retrying a parked call."""

from typing import Any

import pytest

from connserver import Context, Member, Object, Plugin, Reply, Result, RoomObject
from connserver.errors import NotFound, Retryable
from connserver.protocol.ids import format_oid, named_id
from partition.loading.assembly import assemble
from partition.serving.commands.operator_requests import operate
from tests.support.shards import Shards
from tests.support.user_names import user_in

broken: list[bool] = []


def shards() -> Shards:
    plugin = Plugin("post", version="1")

    @plugin.kind("player")
    class Player(Object):
        letters: int = 0

    @plugin.method("post.send")
    def send(ctx: Context, me: Player, to: str) -> Reply:
        return ctx.call(ctx.objects.user(to), take, then=sent)

    @plugin.internal
    def take(ctx: Context, me: Player) -> None:
        me.letters += 1

    @plugin.internal
    def sent(ctx: Context, me: Player, result: Result) -> int:
        if broken:
            raise RuntimeError("no ink")
        return me.letters

    @plugin.room("stage")
    class Stage(RoomObject):
        def on_watch(self, ctx: Context, member: Member) -> None:
            """Everyone can watch."""

    return Shards(assemble([plugin]))


def ask(world: Shards, group: int, command: str, **arguments: Any) -> Any:
    return operate(world.members[group], command, arguments, world.now)


MOVED_USER = user_in(1)
MOVED_OID = format_oid(named_id("user", MOVED_USER))


@pytest.mark.parametrize(
    ("command", "arguments"),
    [
        ("object.get", {"oid": MOVED_OID}),
        ("object.put", {"near": MOVED_OID, "kind": "player", "fields": {}}),
        ("worker.call", {"oid": MOVED_OID, "method": "post.take", "fields": {}}),
        ("worker.roles", {"user": MOVED_USER, "add": ["builder"]}),
        ("worker.users", {"user": MOVED_USER}),
    ],
)
def test_a_command_that_was_routed_before_a_split_is_refused(command: str, arguments: dict[str, Any]) -> None:
    with pytest.raises(Retryable, match="is not in group 0"):
        ask(shards(), 0, command, **arguments)


def test_sessions_come_in_pages_until_there_are_no_more() -> None:
    world = shards()
    users = [user_in(0, beginning=f"user{letter}") for letter in "abcde"]
    for connection, user in enumerate(users, 1):
        world.login(connection, user)
    seen, after = [], ""
    for _ in range(3):
        page = ask(world, 0, "worker.sessions", after=after, limit=2)
        seen += [row["user"] for row in page["sessions"]]
        after = page["next"]
    assert sorted(seen) == sorted(users) and after == ""
    assert ask(world, 1, "worker.sessions") == {"sessions": [], "next": ""}
    (found,) = ask(world, 0, "worker.sessions", search="USERC")["sessions"]
    assert found["user"] == users[2]


def test_users_are_found_by_a_part_of_their_name_also_without_a_session() -> None:
    world = shards()
    users = [user_in(0, beginning=name) for name in ("anna", "hanna", "ben")]
    for connection, user in enumerate(users, 1):
        world.login(connection, user)
    world.call(1, "room.join", room="attic")
    ask(world, 0, "worker.roles", user=users[0], add=["builder"])
    ask(world, 0, "worker.kick", oid=format_oid(named_id("user", users[2])))

    def found(**arguments: Any) -> list[str]:
        return sorted(row["user"] for row in ask(world, 0, "worker.users", **arguments)["users"])

    assert found() == sorted(users) and found(search="ANNA") == sorted(users[:2])
    (row,) = ask(world, 0, "worker.users", user=users[0])["users"]
    assert (row["kind"], row["connected"], row["rooms"], row["roles"]) == (
        "player",
        True,
        ["attic"],
        ["builder"],
    )
    (gone,) = ask(world, 0, "worker.users", user=users[2])["users"]
    assert not gone["connected"]
    assert ask(world, 0, "worker.users", user=user_in(0, beginning="nobody")) == {"users": [], "next": ""}


def test_a_search_of_many_objects_is_done_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("partition.features.administration.objects.SEARCH_COST", 2)
    world = shards()
    users = [user_in(0, beginning=f"user{letter}") for letter in "abcde"]
    for connection, user in enumerate(users, 1):
        world.login(connection, user)
    seen, after, parts = [], "", 0
    while parts == 0 or after:
        page = ask(world, 0, "object.list", kind="player", search="userd", after=after)
        seen += [row["name"] for row in page["objects"]]
        after, parts = page["next"], parts + 1
    assert seen == [users[3]] and parts > 1


def test_the_use_of_memory_and_time_can_be_read() -> None:
    world = shards()
    world.login(1, alice := user_in(0))
    world.call(1, "post.send", to=alice)
    found = ask(world, 0, "worker.usage")
    assert found["memory_bytes"] > 1 << 20 and found["limit_bytes"] == 0
    assert (found["sessions"], found["kinds"]) == (1, {"player": 1})
    assert found["groups"] == len(world.members)
    assert sum(found["methods"]["post.send"][1:]) == 1


def test_rooms_and_members_come_in_order(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("partition.serving.commands.operator_requests.ADMIN_ROWS", 1)
    monkeypatch.setattr("partition.serving.commands.operator_requests.ROOM_WHO_PAGE", 1)
    world = shards()
    for connection, user in enumerate(("alice", "bob"), 1):
        world.login(connection, user)
        for room in ("attic", "bath", "cellar"):
            world.call(connection, "room.join", room=room)
    names = []
    for group in (0, 1):
        after = ""
        while True:
            page = ask(world, group, "worker.rooms", after=after)
            names += [row["room"] for row in page["rooms"]]
            after = page["next"]
            if not after:
                break
    assert sorted(names) == ["attic", "bath", "cellar"]
    home = next(group for group in (0, 1) if "attic" in world.members[group].rooms.names())
    assert ask(world, home, "worker.members", room="attic") == {"members": ["alice"], "next": "alice"}
    assert ask(world, home, "worker.members", room="attic", after="alice") == {"members": ["bob"], "next": ""}
    with pytest.raises(ValueError, match="`room` must be a string of at most"):
        ask(world, home, "worker.members", room=7)


def test_spectators_are_counted_apart_from_members_and_each_user_once() -> None:
    world = shards()
    for connection, user in enumerate(("alice", "alice", "bob", "bob"), 1):
        world.login(connection, user)
        wish = {"watch": True} if user == "bob" else {}
        assert world.call(connection, "room.join", room="stage", **wish)["status"] == 0
    home = next(group for group in (0, 1) if world.members[group].rooms.names())
    (row,) = ask(world, home, "worker.rooms")["rooms"]
    assert (row["members"], row["spectators"]) == (1, 1)
    assert ask(world, home, "worker.members", room="stage")["members"] == ["alice"]
    assert ask(world, home, "worker.members", room="stage", spectators=True)["members"] == ["bob"]
    assert ask(world, home, "worker.close", room="stage") == {"members": 1}


def test_members_of_a_closed_room_are_notified() -> None:
    world = shards()
    world.login(1, "alice")
    world.call(1, "room.join", room="attic")
    home = next(group for group in (0, 1) if "attic" in world.members[group].rooms.names())
    assert ask(world, home, "worker.close", room="attic") == {"members": 1}
    world.settle()
    assert ask(world, home, "worker.rooms")["rooms"] == []
    assert all(row["rooms"] == [] for row in ask(world, 1 - home, "worker.sessions")["sessions"])
    with pytest.raises(ValueError, match="there is no room 'attic'"):
        ask(world, home, "worker.close", room="attic")


def test_a_kicked_user_has_no_session() -> None:
    world = shards()
    alice = user_in(0)
    world.login(1, alice)
    oid = format_oid(named_id("user", alice))
    assert ask(world, 0, "worker.kick", oid=oid) == {"sessions": 1}
    assert ask(world, 0, "worker.sessions")["sessions"] == []


def test_a_then_that_raises_is_listed_and_can_be_tried_again() -> None:
    world = shards()
    alice, bob = user_in(0), user_in(1)
    world.login(1, alice)
    world.login(2, bob)
    broken.append(True)
    try:
        assert world.call(1, "post.send", to=bob, id=1)["error"] == "plugin_error"
        (row,) = ask(world, 0, "worker.parked")["calls"]
        assert (row["then"], row["user"]) == ("post.sent", alice) and row["incident"]
        ask(world, 0, "worker.retry", oid=row["call"])
        (again,) = ask(world, 0, "worker.parked")["calls"]
        assert again["call"] == row["call"] and again["incident"] != row["incident"]
    finally:
        broken.clear()
    ask(world, 0, "worker.retry", oid=row["call"])
    assert ask(world, 0, "worker.parked") == {"calls": [], "next": ""}
    with pytest.raises(NotFound, match="no parked call"):
        ask(world, 0, "worker.retry", oid=row["call"])
