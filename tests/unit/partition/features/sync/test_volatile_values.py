"""Volatile values: each change is sent once, and only to members that receive it."""

from __future__ import annotations

import random

import pytest

from connserver.limits import ROOM_OWN_VALUES, ROOM_STATE_BYTES, ROOM_VALUES_PER_MEMBER
from connserver.protocol.model import unpack
from partition.features.sync.volatile_values import ROOM_OWNER, Delivery, VolatileValues


class Screen:
    """A client that shows values as the messages say."""

    def __init__(self) -> None:
        self.values: dict[tuple[str, str], object] = {}

    def read(self, body: bytes) -> None:
        message = unpack(body)
        assert message["msg"] == "room.state" and message["room"] == "field"
        if message.get("all"):
            self.values.clear()
        changes = message["changes"]
        assert isinstance(changes, list)
        for change in changes:
            assert isinstance(change, dict)
            key = str(change["from"]), str(change["key"])
            if change["value"] is None:
                self.values.pop(key, None)
            else:
                self.values[key] = change["value"]


def messages_for(published: list[Delivery], session: int, room: VolatileValues) -> list[bytes]:
    """The messages for one member, in order."""
    bodies: list[bytes] = []
    for sessions, messages in published:
        mine = session not in room._interest if sessions is None else session in sessions
        bodies += messages if mine else []
    return bodies


def changes(bodies: list[bytes]) -> list[object]:
    return [change for body in bodies for change in unpack(body)["changes"]]  # type: ignore[union-attr]


def test_a_value_is_sent_while_it_is_in_view_and_then_removed() -> None:
    room = VolatileValues("field")
    room.set_view(2, (0.0, 0.0, 10.0), fresh=True)
    room.update(1, "ann", "pos", {"x": 50}, (50.0, 0.0))
    assert messages_for(room.publish(1.0), 2, room) == []
    room.update(1, "ann", "pos", {"x": 5}, (5.0, 0.0))
    assert changes(messages_for(room.publish(1.1), 2, room)) == [
        {"from": "ann", "key": "pos", "value": {"x": 5}}
    ]
    room.update(1, "ann", "pos", {"x": 6}, (6.0, 0.0))
    assert changes(messages_for(room.publish(1.2), 2, room)) == [
        {"from": "ann", "key": "pos", "value": {"x": 6}}
    ]
    room.update(1, "ann", "pos", {"x": 11}, (11.0, 0.0))
    assert changes(messages_for(room.publish(1.3), 2, room)) == [{"from": "ann", "key": "pos", "value": None}]
    room.update(1, "ann", "pos", {"x": 12}, (12.0, 0.0))
    assert messages_for(room.publish(1.4), 2, room) == []
    room.check_invariants()


def test_moving_the_view_sends_new_values_and_removes_others() -> None:
    room = VolatileValues("field")
    room.set_view(3, (0.0, 0.0, 10.0), fresh=True)
    room.update(1, "ann", "pos", 1, (0.0, 0.0))
    room.update(2, "bob", "pos", 2, (100.0, 0.0))
    room.update(2, "bob", "mood", "good", None)
    assert [change["from"] for change in changes(messages_for(room.publish(1.0), 3, room))] == ["bob", "ann"]  # type: ignore[index]
    room.set_view(3, (100.0, 0.0, 10.0))
    assert changes(messages_for(room.publish(1.1), 3, room)) == [
        {"from": "ann", "key": "pos", "value": None},
        {"from": "bob", "key": "pos", "value": 2},
    ]
    room.set_view(3, None)
    assert changes(messages_for(room.publish(1.2), 3, room)) == [{"from": "ann", "key": "pos", "value": 1}]
    assert room.publish(1.3) == []


def test_a_first_view_gets_one_complete_message_instead_of_many_removals() -> None:
    room = VolatileValues("field")
    crowd = range(1, 301)
    for session in crowd:
        room.update(session, f"user{session}", "pos", session, (session * 100.0, 0.0))
    room.publish(1.0)
    for session in crowd:
        room.set_view(session, (session * 100.0, 0.0, 10.0))
    published = room.publish(1.1)
    for session in crowd:
        (body,) = messages_for(published, session, room)
        message = unpack(body)
        assert message["all"] is True
        assert message["changes"] == [{"from": f"user{session}", "key": "pos", "value": session}]


def test_members_with_equal_changes_share_one_message() -> None:
    room = VolatileValues("field")
    for session in range(10, 60):
        room.set_view(session, (float(session % 2) * 1000, 0.0, 10.0), fresh=True)
    room.publish(0.9)
    room.update(1, "ann", "pos", 1, (1.0, 1.0))
    room.update(2, "bob", "pos", 2, (1001.0, 1.0))
    shared = [(sessions, messages) for sessions, messages in room.publish(1.0) if sessions is not None]
    assert sorted(len(sessions or []) for sessions, _ in shared) == [25, 25]
    assert all(len(messages) == 1 for _, messages in shared)


def test_leaving_removes_a_members_values_and_their_number_is_limited() -> None:
    room = VolatileValues("field")
    room.update(1, "ann", "pos", 1, None)
    room.publish(1.0)
    room.leave(1)
    assert changes(messages_for(room.publish(1.1), 9, room)) == [{"from": "ann", "key": "pos", "value": None}]
    for number in range(ROOM_VALUES_PER_MEMBER + 5):
        room.update(1, "ann", f"key{number}", number, None)
    for number in range(ROOM_OWN_VALUES + 5):
        room.update(ROOM_OWNER, "", f"key{number}", number, (float(number), 0.0))
    room.check_invariants()
    screen = Screen()
    for body in room.snapshot(9, 2.0):
        assert len(body) < ROOM_STATE_BYTES + 200
        screen.read(body)
    mine = [key for sender, key in screen.values if sender == "ann"]
    assert mine == [f"key{number}" for number in range(5, ROOM_VALUES_PER_MEMBER + 5)]
    assert len(screen.values) == ROOM_VALUES_PER_MEMBER + ROOM_OWN_VALUES


def test_the_first_message_after_a_failover_is_complete() -> None:
    room = VolatileValues("field", restarted=True)
    room.set_view(5, (0.0, 0.0, 10.0), fresh=True)
    room.update(1, "ann", "pos", 1, (500.0, 0.0))
    published = room.publish(1.0)
    for session in (4, 5):
        (body,) = messages_for(published, session, room)
        assert unpack(body)["all"] is True
    assert changes(messages_for(published, 5, room)) == []
    room.update(1, "ann", "pos", 2, (1.0, 0.0))
    assert all("all" not in unpack(body) for _, bodies in room.publish(1.1) for body in bodies)


def test_a_value_set_last_by_another_session_of_the_user_stays() -> None:
    room = VolatileValues("field")
    room.update(1, "ann", "pos", 1, None)
    room.update(2, "ann", "pos", 2, None)
    room.leave(1)
    assert changes(messages_for(room.publish(1.0), 9, room)) == [{"from": "ann", "key": "pos", "value": 2}]
    room.leave(2)
    assert changes(messages_for(room.publish(1.1), 9, room)) == [{"from": "ann", "key": "pos", "value": None}]


def test_values_of_the_room_are_stored_by_sender() -> None:
    room = VolatileValues("field")
    for sender in ("ann", "bob"):
        room.update(ROOM_OWNER, sender, "pos", sender, None)
    assert [change["from"] for change in changes(room.snapshot(9, 1.0))] == ["ann", "bob"]  # type: ignore[index]


@pytest.mark.slow(after=4)
@pytest.mark.parametrize("seed", range(20))
def test_every_client_has_the_values_in_its_view_after_random_changes(seed: int) -> None:
    chance = random.Random(seed)
    room = VolatileValues("field")
    # (user, key) → (value, position, session), and each session's view; users have two sessions
    values: dict[tuple[str, str], tuple[int, tuple[float, float] | None, int]] = {}
    views: dict[int, tuple[float, float, float] | None] = dict.fromkeys(range(1, 9))
    screens = {session: Screen() for session in views}

    def somewhere() -> tuple[float, float]:
        return chance.uniform(-30, 30), chance.uniform(-30, 30)

    def act() -> None:
        session = chance.choice(list(views))
        user, key = f"user{session // 2}", f"key{chance.randrange(3)}"
        match chance.randrange(12):
            case 0:
                room.leave(session)
                for name in [name for name, (_, _, owner) in values.items() if owner == session]:
                    del values[name]
                # it joins again at once, with a client that has no values
                screens[session] = Screen()
                views[session] = (*somewhere(), chance.uniform(0, 20)) if chance.random() < 0.5 else None
                room.set_view(session, views[session], fresh=True)
                for body in room.snapshot(session, 0.0):
                    screens[session].read(body)
            case 1 | 2:
                views[session] = None if chance.random() < 0.3 else (*somewhere(), chance.choice([0, 4, 25]))
                room.set_view(session, views[session])
            case 4:
                for body in room.snapshot(session, 0.0, resumed=True):
                    screens[session].read(body)
            case 3:
                values.pop((user, key), None)
                room.update(session, user, key, None, None)
            case _:
                at = somewhere() if chance.random() < 0.8 else None
                values[user, key] = (chance.randrange(1000), at, session)
                room.update(session, user, key, values[user, key][0], at)

    for tick in range(150):
        for _ in range(chance.randrange(6)):
            act()
            room.check_invariants()
        published = room.publish(float(tick))
        for session, view in views.items():
            for body in messages_for(published, session, room):
                screens[session].read(body)
            assert screens[session].values == {
                name: value
                for name, (value, at, _) in values.items()
                if view is None
                or at is None
                or (at[0] - view[0]) ** 2 + (at[1] - view[1]) ** 2 <= view[2] ** 2
            }, (tick, session)
        assert room.publish(float(tick)) == [], "each change is sent once"
