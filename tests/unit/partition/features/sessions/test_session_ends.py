"""`@plugin.on_leave` runs once for every end of a session."""

from collections.abc import Callable

import pytest

from connserver import Context, Object, Plugin
from connserver.limits import SESSIONS_PER_USER
from connserver.parts import Part, part
from partition.testing import Client, TestWorld

EXPIRED_S = 300


def game() -> Plugin:
    plugin = Plugin("game", "1")

    @plugin.on_leave
    def clean_up(ctx: Context, me: Object) -> None:
        ctx.log.info("left")

    @plugin.method("game.kick")
    def kick(ctx: Context, me: Object) -> None:
        ctx.kick(me)

    @plugin.method("game.erase")
    def erase(ctx: Context, me: Object) -> None:
        ctx.erase_user(me)

    return plugin


def runs(world: TestWorld) -> list[str]:
    return sorted(text for _, text, _ in world.logged)


def stop_without_the_player(world: TestWorld, ann: Client) -> None:
    world.drop(ann)
    world.restart(3600)


ENDS: dict[str, Callable[[TestWorld, Client], object]] = {
    "logout": lambda world, ann: ann.call("logout"),
    "closed tab": lambda world, ann: world.drop(ann),
    "kick": lambda world, ann: ann.start("game.kick"),
    "erasure": lambda world, ann: ann.start("game.erase"),
    "full stop": stop_without_the_player,
    "restore": lambda world, ann: world.restore(world.backup()),
}


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize("is_guest", [False, True])
def test_cleanup_runs_once_however_a_session_ends(end: str, is_guest: bool) -> None:
    world = TestWorld([game()])
    ENDS[end](world, world.login("ann", roles=["guest"] if is_guest else []))
    world.advance(EXPIRED_S)
    assert runs(world) == ["left"]
    world.check()


def test_cleanup_runs_for_a_session_that_makes_way_for_a_login() -> None:
    world = TestWorld([game()])
    for _ in range(SESSIONS_PER_USER + 1):
        world.drop(world.login("ann"))
    assert runs(world) == ["left"]


class Cleaner(Part):
    @part.hook("clean", "on_leave")
    def clean(self, ctx: Context, me: Object) -> None:
        ctx.log.info("part")


@pytest.mark.parametrize(
    ("has_both", "expected"), [(False, ["own", "part"]), (True, ["left", "own", "part"])]
)
def test_on_expire_replaces_only_the_on_leave_of_its_author(has_both: bool, expected: list[str]) -> None:
    plugin = game()
    Cleaner(plugin, "cleaner")

    @plugin.on_expire
    def expired(ctx: Context, me: Object) -> None:
        ctx.log.info("own")

    if has_both:
        plugin.on_leave(expired)
    world = TestWorld([plugin])
    world.drop(world.login("ann"))
    world.advance(EXPIRED_S)
    assert runs(world) == expected
