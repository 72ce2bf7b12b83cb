"""A handler's room effects arrive in the order written, wherever the handler, the room and the user are."""

from itertools import product

import pytest

from partition.kernel import call_routing
from tests.support.screens import Screen, name_in, new_mesh

# Whether the user U is a member before, the script, and what U then sees besides the greeting of `on_join`.
CASES = [
    (True, "send a, leave U, send b", "a removed"),
    (True, "send a, close, send b", "a closed"),
    (True, "close, leave U", "closed"),
    (True, "send a, leave U, send b, join U, send c", "a removed c"),
    (True, "join U, send a, leave U", "a removed"),
    (False, "join U, send a, send b", "a b"),
    (False, "send a, join U, send b", "b"),
    (False, "join U, send a, leave U", "a removed"),
    (False, "join U, send a, close, send b", "a closed"),
    (False, "leave U, join U, send a", "a"),
]
PLACEMENTS = [(0, 0), (0, 1), (1, 0), (1, 1), (1, 2)]
"""The groups of the room and of the user. The handler runs in group 0."""


def without_greetings(screen):
    return [text for text in screen.story if not text.startswith("+")]


@pytest.mark.parametrize("kind", ["table:", "plain"])
@pytest.mark.parametrize(("is_member", "script", "expected"), CASES)
def test_effects_arrive_as_written(kind, is_member, script, expected):
    for (room_group, user_group), seed in product(PLACEMENTS, range(4)):
        mesh = new_mesh(seed=seed)
        name = name_in(mesh, room_group, "room", kind)
        host = Screen(mesh, name_in(mesh, 0, "user", "host"))
        guest = Screen(mesh, name_in(mesh, user_group, "user", "guest"))
        host.join(name)
        if is_member:
            guest.join(name)
        host.call("game.direct", name=name, script=script.replace("U", guest.user))
        assert without_greetings(guest) == expected.split(), (room_group, user_group, seed)


@pytest.mark.parametrize("seed", range(4))
def test_events_follow_the_joins_that_create_their_room(seed):
    mesh = new_mesh(seed=seed)
    host, ann, bob = (Screen(mesh, name_in(mesh, group, "user", "user")) for group in range(3))
    host.call("game.direct", name=f"table:{seed}", script=f"join {ann.user}, join {bob.user}, send a, send b")
    assert without_greetings(ann) == without_greetings(bob) == ["a", "b"]


@pytest.mark.parametrize("hops", [0, 1_024])
@pytest.mark.parametrize("group", [0, 1])
def test_a_start_follows_the_joins_and_removals_before_it(group, hops, monkeypatch):
    monkeypatch.setattr(call_routing, "MAX_HOPS_PER_TURN", hops)  # 0: a busy group uses its own outbox
    mesh = new_mesh()
    name = name_in(mesh, 0, "room", "table:")
    ann, bob, cid = (Screen(mesh, name_in(mesh, group, "user", user)) for user in ("ann", "bob", "cid"))
    room = ann.join(name)
    bob.join(name)
    ann.call("table.do", room=name, script=f"send bye, leave {bob.user}, join {cid.user}, start")
    assert room.shared["starters"] == [ann.user, cid.user]
    assert without_greetings(bob) == ["bye", "removed"]
