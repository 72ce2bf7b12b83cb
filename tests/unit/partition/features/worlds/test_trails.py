"""Nobody stays behind a door of which its group hears late. The groups meet at x = 32."""

from contextlib import contextmanager

import pytest

from tests.unit.partition.features.worlds.yard import Yard


def walled(x):
    """A wall across the map, with a gap at y = 5."""
    rows = [["#" if column == x and row != 5 else "." for column in range(64)] for row in range(12)]
    rows[0][1] = "@"
    return "\n".join(map("".join, rows))


class Scene:
    def __init__(self):
        yard = self.yard = Yard(walled(33))
        self.world, self.gate = yard.world, yard.spawn("gate", at=(33, 5), closed=False)
        self.group = 1 - self.world.group_of(self.gate)
        self.view = yard.client_in(self.group).world("land")
        self.world.place(self.view, at=(28.5, 5.5))
        yard.advance(0.3)
        self.walk(32.5, 5.5)
        assert self.world.group_of(self.view) == self.group

    def walk(self, *coordinates):
        for x, y in zip(coordinates[::2], coordinates[1::2], strict=True):
            self.view.walk_to(x, y)
            self.yard.advance(1.3)

    def close(self):
        self.world.put(self.gate, closed=True)
        self.yard.advance(0.1)

    @contextmanager
    def held(self):
        with self.world.hold(self.group):
            yield
        self.yard.advance(2)
        self.world.check()

    @property
    def x(self):
        return self.yard.position(self.view)[0]


@pytest.mark.parametrize("path", [(35.5, 5.5), (34.5, 5.5, 35.5, 2.5, 34.5, 1.5)])
def test_an_avatar_that_has_passed_a_closed_door_is_put_back(path):
    scene = Scene()
    with scene.held():
        scene.close()
        scene.walk(*path)
        assert scene.x > 34
    assert 32 < scene.x < 33


def test_a_held_key_ends_at_the_door():
    scene = Scene()
    with scene.held():
        scene.close()
        for dx, dy in (1, 0), (0, 1), (1, 0):
            scene.view.steer(dx, dy)
            scene.yard.advance(0.5 if dx and scene.x < 33 else 0.1)
    assert scene.x < 33


def test_an_avatar_that_was_through_before_it_closed_stays():
    scene = Scene()
    with scene.held():
        scene.walk(34.5, 5.5)
        scene.close()
        scene.walk(35.5, 2.5)
    assert scene.x == 35.5


def test_closing_the_door_behind_oneself_keeps_one_inside():
    scene = Scene()
    scene.view.walk_to(34.5, 5.5)
    scene.yard.advance(0.5)
    scene.close()
    scene.yard.advance(3)
    assert scene.x == 34.5


def test_the_next_zone_checks_the_trail_of_an_avatar_that_has_gone_further():
    scene = Scene()
    with scene.held():
        scene.close()
        scene.walk(34.5, 5.5, 35.5, 2.5, 39.5, 2.5)
    assert scene.x < 33


def test_a_wall_built_behind_an_avatar_does_not_call_it_back_from_the_next_zone():
    scene = Scene()
    scene.yard.join((38.5, 1.5))  # so that the next group has the tiles on both sides
    scene.walk(30.5, 5.5)
    with scene.held():
        scene.walk(34.5, 5.5)
        scene.world.set_tile("ground", 31, 5, ord("#"))
        scene.yard.advance(0.3)
        scene.walk(39.5, 5.5)
        assert scene.x == 39.5


@pytest.mark.slow
def test_a_change_that_was_never_sent_counts_from_the_last_confirmation():
    scene = Scene()
    with scene.world.hold():
        scene.yard.advance(7)  # the subscription ends
        scene.close()
        scene.walk(34.5, 5.5, 35.5, 2.5)
        scene.yard.advance(7)
        scene.walk(35.5, 1.5)
    scene.yard.advance(3)
    assert scene.x < 33


def test_a_door_whose_tile_is_in_another_group_closes_when_its_field_changed():
    yard = Yard(walled(30))
    builder = yard.join((37.5, 1.5), "builder")
    gate = yard.run(builder, lambda me: me.spawn(yard.Gate, at=(30, 5), closed=False).ref)
    view = yard.join((27.5, 5.5))
    assert yard.world.group_of(gate) != yard.world.group_of(view)
    with yard.world.hold(yard.world.group_of(view)):
        yard.world.put(gate, closed=True)
        for goal in (32.5, 5.5), (33.5, 2.5):
            view.walk_to(*goal)
            yard.advance(1.5)
    yard.advance(1)
    assert yard.position(view)[0] < 30


@pytest.mark.slow
def test_logging_out_during_the_delay_does_not_help():
    scene = Scene()
    avatar = scene.view.me["id"]
    with scene.world.hold(scene.group):
        scene.close()
        scene.walk(34.5, 5.5, 35.5, 2.5)
        scene.yard.advance(4)
        scene.view.leave()
        scene.yard.advance(2)
        assert not scene.yard.fields(avatar)["zone"]
    assert scene.yard.position(avatar)[0] < 33
