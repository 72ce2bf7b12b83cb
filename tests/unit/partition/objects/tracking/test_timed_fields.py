"""Which comparisons are timed, so that the warning about a slow handler can name their field."""

import pytest

from connserver import Context, Object, Plugin, transient
from connserver.testing import TestWorld
from partition.objects.tracking import tracking_times

plugin = Plugin("game", "1")


@plugin.kind("player")
class Player(Object):
    short: list[int] = transient([0])
    long: list[int] = transient([0] * 1_000)


@plugin.method("game.count")
def count(ctx: Context, me: Player) -> None:
    me.short[0] += 1
    me.long[0] += 1


def test_a_long_value_that_is_compared_as_a_whole_is_timed(monkeypatch: pytest.MonkeyPatch) -> None:
    ann = TestWorld([plugin]).login("ann")
    ann.call("game.count")  # creates the baselines, which is always timed
    timed: list[str] = []
    monkeypatch.setattr(tracking_times, "record", lambda owner, field, began: timed.append(field))
    ann.call("game.count")
    assert timed == ["long"]
