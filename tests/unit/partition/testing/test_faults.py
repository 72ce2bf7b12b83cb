"""`TestWorld.faults` and `TestWorld.parked`."""

import pytest

from connserver import Context, Member, Object, Plugin, RoomObject, method
from connserver.testing import TestWorld
from connserver.world import Avatar, TileMap, World

plugin = Plugin("farm", version="1")
land = World(plugin, "land", TileMap.empty(8, 8))


@plugin.kind("farmer")
class Farmer(Object):
    crops: int = 0


@plugin.method("farm.sow")
def sow(ctx: Context, me: Farmer, plot: int = 1) -> None:
    ctx.timer(f"plot{plot}").set(ripen, after_s=1, plot=plot)


@plugin.internal
def ripen(ctx: Context, me: Farmer, plot: int) -> None:
    me.crops += plot // plot  # plot 0 is the game's own bug


@plugin.room("barn")
class Barn(RoomObject):
    def on_leave(self, ctx: Context, member: Member) -> None:
        pass


@land.avatar("hand")
class Hand(Avatar):
    @method("land.dig")
    def dig(self, ctx: Context) -> None:
        pass


def farm(**options):
    world = TestWorld([plugin], **options)
    return world, world.login("ann")


@pytest.mark.parametrize(("fault", "error"), [("timeouts", "timeout"), ("errors", "plugin_error")])
def test_a_request_fails_and_is_rolled_back(fault, error):
    world, ann = farm()
    with world.faults(**{fault: 1.0}) as injected:
        assert ann.call("farm.sow")["error"] == error
    world.advance(2)
    assert injected == ["farm.sow"] and world.fields(ann)["crops"] == 0
    world.check()


@pytest.mark.parametrize("only", [ripen, "farm.ripen", [ripen]])
@pytest.mark.parametrize("fault", ["timeouts", "errors"])
def test_parked_work_runs_when_the_block_ends(fault, only):
    world, ann = farm()
    with world.faults(**{fault: 1.0}, only=only):
        ann.call("farm.sow")
        world.restart(0)
        world.advance(15)
        assert [(row.object, row.method) for row in world.parked] == [(ann.oid, "farm.ripen")]
    assert not world.parked and world.fields(ann)["crops"] == 1
    world.check()


def test_work_that_awaits_a_retry_runs_when_the_block_ends():
    world, ann = farm()
    with world.faults(timeouts=1.0, only=ripen) as injected:
        for plot in range(1, 201):
            ann.call("farm.sow", plot=plot)
        world.advance(1.5)
        assert injected and not world.parked
    assert world.fields(ann)["crops"] == 200


def test_a_bug_of_the_game_is_still_an_incident():
    world, ann = farm()
    ann.call("farm.sow", plot=0)
    with world.faults(errors=1.0):
        world.advance(2)
        with pytest.raises(AssertionError, match="ZeroDivisionError"):
            world.check()
    assert len(world.parked) == 1


def test_a_failed_hook_runs_after_the_block():
    world, ann = farm()
    ann.join("barn")
    with world.faults(errors=1.0, only=Barn.on_leave) as injected:
        ann.call("room.leave", room="barn")
        assert ann.call("room.join", room="barn")["code"] == "backlog"
    assert injected and not world.parked
    world.check()


def test_only_takes_the_method_of_an_entity():
    world, ann = farm()
    view = ann.world("land")
    with world.faults(errors=1.0, only=Hand.dig):
        assert view.call("land.dig")["error"] == "plugin_error"


def test_arranging_a_scene_does_not_fail():
    world, ann = farm()
    view = ann.world("land")
    with world.faults(errors=1.0):
        world.place(view, at=(6, 6))
        assert world.fields(view)["x"] == 6


def test_the_seed_decides_which_runs_fail():
    def errors(world_seed, seed=None):
        world, ann = farm(seed=world_seed)
        with world.faults(timeouts=0.3, errors=0.1, seed=seed):
            return [ann.call("farm.sow").get("error") for _ in range(100)]

    assert (first := errors(1)) == errors(2, seed=1) != errors(2)
    assert 0 < first.count("plugin_error") < first.count("timeout") < first.count(None)


def test_each_run_of_steps_of_has_the_same_faults():
    world, ann = farm()
    runs = []
    with world.faults(errors=0.5):
        list(world.steps_of(lambda: runs.append([ann.call("farm.sow")["status"] for _ in range(8)])))
    assert len(runs) > 2 and all(run == runs[0] for run in runs)


def test_mistakes_are_explained():
    world, ann = farm()
    with pytest.raises(ValueError, match="probabilities"), world.faults(timeouts=10):
        pass
    with pytest.raises(RuntimeError, match="nested"), world.faults(errors=1.0), world.faults():
        pass
    with pytest.warns(match="sow, which never ran; these did: farm.sow"), world.faults(errors=1, only="sow"):
        assert ann.call("farm.sow")["status"] == 0
