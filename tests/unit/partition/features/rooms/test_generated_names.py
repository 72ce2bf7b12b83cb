"""A client cannot create a room under a name that matchmaking has generated."""

from connserver import Plugin, RoomObject
from partition.testing import TestWorld


def test_a_finished_match_cannot_be_joined_into_existence() -> None:
    plugin = Plugin("game", "1")

    @plugin.room("match", members=(1, 4))
    class Match(RoomObject): ...

    world = TestWorld([plugin], open_rooms=True)
    ann, bob = world.login("ann"), world.login("bob")
    name = ann.join("match")
    assert bob.join(name) == name
    world.drop(ann)
    world.drop(bob)
    world.advance(300)
    ann = world.login("ann")
    assert ann.call("room.join", room=name).get("code") == "closed"
    assert not world.all("match")
    assert ann.join("match:weekendcup") and ann.join("talk:cs.go")
