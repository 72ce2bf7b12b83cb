"""`TestWorld.hold` and `Client.start`."""

from collections.abc import Callable

import pytest

from connserver.testing import Client, TestWorld
from tests.unit.partition.testing.games import plugin


def start() -> tuple[TestWorld, Client, Client]:
    world = TestWorld([plugin])
    ann = world.login("ann")
    return world, ann, world.login("bob", apart_from=ann)


EVENTS: dict[str, Callable[[TestWorld], object]] = {
    "advance": lambda world: world.advance(2),
    "together": lambda world: world.together(lambda: world.advance(1)),
    "restart": lambda world: world.restart(1),
    "crash": lambda world: world.crash_after(1),
    "split": lambda world: world._cluster.split(0),
}


@pytest.mark.parametrize("event", EVENTS)
def test_held_messages_arrive_after_the_block_in_order(event: str) -> None:
    world, ann, bob = start()
    with world.hold(world.group_of(bob)):
        first = ann.start("game.tell", to=bob, text="ab")
        EVENTS[event](world)
        second = ann.start("game.tell", to=bob, text="cd")
        assert world.fields(bob)["notes"] == []
    assert world.fields(bob)["notes"] == list("abcd")
    assert [reply()["result"] for reply in (first, second, first)] == ["b", "d", "b"]
    world.check()


def test_nested_holds_release_one_step_at_a_time() -> None:
    world, ann, bob = start()
    with world.hold(ann.group):
        with world.hold():
            reply = ann.start("game.tell", to=bob, text="a")
            assert world.fields(bob)["notes"] == []
        assert world.fields(bob)["notes"] == ["a"]
        with pytest.raises(TimeoutError, match="messages are held"):
            reply()
    assert reply()["result"] == "a"


def test_an_overlapping_action_waits_for_a_started_request() -> None:
    world, ann, bob = start()
    assert world.together(lambda: ann.start("game.tell", to=bob, text="a")()["result"]) == ["a"]


def test_mistakes_are_explained() -> None:
    world, _, _ = start()
    with pytest.raises(ValueError, match="from 0 to 1"), world.hold(2):
        pass
    with pytest.raises(RuntimeError, match="into its action"), world.hold():
        next(world.steps_of(lambda: None))
