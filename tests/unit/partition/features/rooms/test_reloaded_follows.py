"""Views that follow an entry whose field a reload renames or removes."""

from __future__ import annotations

from typing import Any, TypedDict

import pytest

from connserver import Context, Member, Plugin, RoomObject, method, shared
from partition.loading.assembly import assemble
from partition.testing import Client, TestWorld


class XY(TypedDict):
    x: float
    y: float


class UY(TypedDict):
    u: float
    y: float


def race(name: str = "pawns", x: str = "x", schema: int = 1, **renamed: str) -> Plugin:
    def on_join(self: RoomObject, ctx: Context, member: Member) -> None:
        go(self, ctx, member, 0)
        ctx.follow(name, member.key, 50)

    def go(self: RoomObject, ctx: Context, member: Member, to: float) -> None:
        getattr(self, name)[member.key] = {x: to, "y": 0.0}

    entry: Any = XY if x == "x" else UY
    body = {
        "__annotations__": {name: dict[str, entry], "rocks": dict[str, XY]},
        "__module__": __name__,
        name: shared({}, fast=True, at=(x, "y")),
        "rocks": shared(
            {"near": {"x": 1.0, "y": 0.0}, "far": {"x": 900.0, "y": 0.0}}, fast=True, at=("x", "y")
        ),
        "on_join": on_join,
        "go": method("race.go")(go),
    }
    plugin = Plugin("race", version="1.0.0")
    plugin.room("race", schema=schema)(type("Race", (RoomObject,), body))
    if renamed:
        plugin.migrate("race", to=schema, renamed=renamed)
    return plugin


def started() -> tuple[TestWorld, Client]:
    world = TestWorld([race()])
    ann = world.login("ann")
    ann.join("race")
    world.advance(1)
    return world, ann


def seen_at(world: TestWorld, ann: Client, to: float) -> Any:
    assert ann.call("race.go", room="race", to=to)["status"] == 0
    world.advance(1)
    world.check()
    return ann.shared("race")


@pytest.mark.parametrize("is_interrupted", [False, True])
@pytest.mark.parametrize(
    ("name", "x", "renamed"),
    [
        ("snails", "x", {"pawns": "snails"}),
        ("pawns", "u", {"pawns.*.x": "u"}),
        ("snails", "u", {"pawns.*.x": "u", "pawns": "snails"}),
    ],
)
@pytest.mark.filterwarnings("ignore:Released clients may misread")
def test_following_survives_a_rename(
    name: str, x: str, renamed: dict[str, str], is_interrupted: bool
) -> None:
    (world, ann), plugin = started(), race(name, x, 2, **renamed)
    if is_interrupted:
        world._cluster.plugins = assemble([plugin])
        world.restart(1)
    else:
        world.use([plugin])
    assert seen_at(world, ann, 200)[name] == {"ann": {x: 200, "y": 0}}
    world.restart(1)
    assert seen_at(world, ann, 400)[name] == {"ann": {x: 400, "y": 0}}


@pytest.mark.filterwarnings("ignore:Released clients may misread")
def test_following_survives_the_rollback_of_a_rename() -> None:
    (world, ann), newer = started(), race("snails", schema=2, pawns="snails")
    world.use([newer])
    for group in world._cluster.groups:
        group.use(assemble([race()], [newer]))
    assert seen_at(world, ann, 200) == {"pawns": {"ann": {"x": 200, "y": 0}}, "rocks": {}}


@pytest.mark.filterwarnings("ignore:Released clients may misread")
def test_following_a_removed_field_ends_and_reveals_nothing() -> None:
    world, ann = started()
    world.use([race("snails")], allow_harm=True)
    (incident,) = world.incidents.values()
    assert "'pawns'" in incident and "ctx.follow" in incident
    world.incidents.clear()
    assert seen_at(world, ann, 900) == {"snails": {}, "rocks": {"near": {"x": 1, "y": 0}}}
    world.restart(1)
    assert list(seen_at(world, ann, 900)["rocks"]) == ["near"]
