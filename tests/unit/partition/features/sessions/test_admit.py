"""What the result of an `@plugin.admit` handler means."""

import pytest

from connserver import ClientError, Context, Object, Plugin, Refused, Result
from tests.support.assembled import assembled_world


def world_with(decide):
    """Return a world whose handler returns `decide(ctx, door, knock)`."""
    plugin = Plugin("game", "1")

    @plugin.kind("door")
    class Door(Object):
        pass

    @plugin.internal(create=True)
    def knock(ctx: Context, me: Door) -> None:
        raise Refused("closed")

    @plugin.admit
    def closed_beta(ctx: Context, user: str):
        return decide(ctx, ctx.objects.named(Door, "door"), knock)

    return assembled_world([plugin], 1)


@pytest.mark.parametrize("result", [None, True, "welcome", 0, {}])
def test_a_harmless_result_admits(result):
    world = world_with(lambda *_: result)
    assert world.login("ann").user == "ann" and not world.incidents


@pytest.mark.parametrize(
    ("result", "error"),
    [(False, "unauthorized"), (Result(error="refused"), "unauthorized"), (Refused("closed"), "plugin_error")],
)
def test_a_returned_refusal_does_not_admit(result, error):
    with pytest.raises(ClientError) as refusal:
        world_with(lambda *_: result).login("ann")
    assert refusal.value.error == error


@pytest.mark.parametrize(
    ("decide", "problem"),
    [
        (lambda ctx, door, knock: ctx.call(door, knock), "cannot wait"),
        (lambda ctx, door, knock: ctx.objects.get(door), "only the partition of the user"),
    ],
)
def test_asking_another_partition_fails_with_advice_that_works(decide, problem):
    world = world_with(decide)
    with pytest.raises(ClientError, match="closed_beta failed"):
        world.login("ann")
    (incident,) = world.incidents.values()
    message = incident.splitlines()[-1]
    assert problem in message and "raise Refused" in message and "ctx.call" not in message
