"""A room's name stands for its object, in commands and in `TestWorld`."""

import json
from contextlib import nullcontext

import pytest
from click.testing import CliRunner

from connserver import Context, Member, Object, Plugin, RoomObject, method, shared, transient
from connserver.admin.objects import resolve_object
from connserver.cli import status
from connserver.cli.game_data import objects
from connserver.errors import ClientError, NotFound
from connserver.protocol.ids import format_oid, named_id, room_object_id
from partition.testing import TestWorld
from tests.support.operator import WorldAdmin

plugin = Plugin("game", "1", edition=2027)


@plugin.room("match", members=(1, 2))
class Match(RoomObject):
    score: int = shared(7)
    ball: dict[str, int] = shared({"x": 1}, fast=True)
    turn: int = transient(2)


@plugin.room("table")
class Table(RoomObject):
    score: int = shared(8)

    @method("table.draw")
    def draw(self, ctx: Context, member: Member) -> None:
        pass


@plugin.kind("clan")
class Clan(Object):
    pass


@plugin.internal
def score(ctx: Context, me: Match) -> dict[str, int]:
    return {"score": me.score}


class Cluster(WorldAdmin):
    """Fails `route` with its target. `is_old` omits what a worker of 0.9.0 does not send."""

    is_old = False

    def answer(self, command, arguments):
        if command == "route":
            raise NotFound(arguments["target"])
        if near := arguments.get("near"):
            arguments = {**arguments, "group": self._cluster.group_of(near)}
        result = super().answer(command, arguments)
        if command == "worker.kinds" and self.is_old:
            (details,) = (each for each in result.values() if "rooms" in each)
            del details["rooms"]
        return result


@pytest.fixture
def world():
    world = TestWorld([plugin], groups=3, open_rooms=True)
    ann = world.login("ann")
    for room in ("match:k3", "match:é", "table", "lobby", "chat:en", "clan:red"):
        ann.join(room)
    return world


@pytest.fixture(params=["current", "0.9.0"])
def cluster(world, request, monkeypatch):
    cluster = Cluster(world)
    cluster.is_old = request.param == "0.9.0"
    for module in (objects, status):
        monkeypatch.setattr(module, "admin", lambda context: nullcontext(cluster))
    return cluster


def run(*arguments):
    result = CliRunner().invoke(objects.object_command, arguments, catch_exceptions=False)
    return json.loads(result.stdout)


def routed(target):
    return str(CliRunner().invoke(status.route_command, [target]).exception)


SPELLINGS = [
    ("match:k3", "match:k3"),
    ("match:match:k3", "match:k3"),
    ("match:e\N{COMBINING ACUTE ACCENT}", "match:é"),
    ("table", "table"),
    ("table:table", "table"),
]


@pytest.mark.parametrize(("text", "room"), SPELLINGS)
def test_each_spelling_finds_the_room(world, cluster, text, room):
    oid = format_oid(room_object_id(room))
    assert run("show", text)["oid"] == routed(text) == oid
    world.put(text, score=3)
    assert world.fields(text)["score"] == world.fields(oid)["score"] == 3


def test_an_exact_name_wins(world, cluster):
    world.login("bob").join("table:table")
    run("put", "table:table", '{"score": 1}')
    assert (world.fields("table:table")["score"], world.fields("table")["score"]) == (1, 8)


def test_show_has_fast_and_transient_fields(cluster):
    shown = run("show", "match:k3")
    assert shown["fields"]["score"] == 7
    assert shown["transients"] == {"ball": {"x": 1}, "turn": 2}
    assert "transients" not in run("show", "table")


def test_a_room_is_called_and_deleted(world, cluster):
    assert (
        run("call", "match:k3", "game.score") == world.call_object("match:k3", "game.score") == {"score": 7}
    )
    run("delete", "match:k3")
    with pytest.raises(KeyError, match="there is no object match:k3"):
        world.fields("match:k3")
    with pytest.raises(NotFound, match=r"there is no object match:k3; .*room list"):
        run("show", "match:k3")
    with pytest.raises(ClientError, match="not_found"):
        world.call_object("match:k3", "game.score")


def test_an_object_is_created_near_a_room(world, cluster):
    by_command = run("put", "new", "{}", "--kind", "clan", "--near", "table")["oid"]
    assert by_command[:4] == world.create(Clan, near="table")[:4] == format_oid(room_object_id("table"))[:4]


def test_a_room_that_has_ended_keeps_its_id_for_the_history(world):
    assert resolve_object(Cluster(world), "match:over") == (room_object_id("match:over"), "")


@pytest.mark.parametrize("room", ["lobby", "chat:en"])
def test_a_plain_room_has_a_route_but_no_object(cluster, room):
    assert routed(room) == f"room:{room}"
    with pytest.raises(NotFound, match=f"the room {room} has no object"):
        run("show", room)


def test_a_plain_room_does_not_hide_a_named_object(cluster):
    assert resolve_object(cluster, "clan:red") == (named_id("clan", "red"), "red")


def test_any_other_word_is_explained(world, cluster):
    assert "'nothing' is not an object id, a room's name" in routed("nothing")
    assert routed("4242") == "4242"
    with pytest.raises(ValueError, match="'lobby' is not an object id, KIND:NAME or a room of a declared"):
        world.fields("lobby")


def test_a_method_of_a_room_says_so_on_the_client(world):
    reply = world.login("bob").call("table.draw")
    assert reply["error"] == "bad_argument"
    assert reply["reason"].startswith("table.draw is a room method of table; call it on the room")
