"""`shared(…)`: what a kind makes of it, and what is refused when a plugin is loaded."""

from __future__ import annotations

from typing import Any, TypedDict

import pytest

from connserver import Object, Plugin, transient
from connserver.errors import PluginLoadError
from connserver.plugin import RoomObject, shared
from partition.loading.assembly import assemble


class Pawn(TypedDict):
    x: float
    y: float
    name: str


def test_a_fast_field_is_transient_and_the_others_are_stored() -> None:
    plugin = Plugin("game", version="1")

    @plugin.room("match")
    class Match(RoomObject):
        ends: float = shared(0.0)
        hands: dict[str, list[int]] = shared({}, owner=True)
        pawns: dict[str, Pawn] = shared({}, fast=True, at=("x", "y"))
        seed: int = 0
        mood: str = transient("calm")

    kind = assemble([plugin]).kinds.by_name["match"]
    assert [one.name for one in kind.shared] == ["ends", "hands"]
    assert [one.name for one in kind.fast] == ["pawns"]
    assert kind.stored == ("ends", "hands", "seed") and kind.transients == ("pawns", "mood")
    instance: Any = kind.make(1, "", {})
    assert instance.ends == 0.0 and instance.pawns == {} and instance.hands == {}


@pytest.mark.parametrize(
    ("annotation", "options", "error"),
    [
        (float, {"fast": True}, "`fast` needs a map, such as dict.*not float"),
        (list[int], {"fast": True}, "`fast` needs a map.*not list"),
        (int, {"owner": True}, "`owner` needs a map"),
        (dict[str, Pawn], {"at": ("x", "y")}, "`at` is for fast fields"),
        (dict[str, Pawn], {"at": ("x", "z"), "fast": True}, "`at` names 'z', which is not a number in every"),
        (dict[str, Pawn], {"at": ("x", "name"), "fast": True}, "`at` names 'name'"),
        (dict[str, Pawn], {"at": "xy", "fast": True}, "`at` must have the names of two coordinates"),
        (
            dict[str, Pawn],
            {"at": ("x", "y"), "fast": True, "owner": True},
            "`at` cannot be combined with `owner`",
        ),
        (dict[str, int], {"at": ("x", "y"), "fast": True}, "`at` needs entries of a TypedDict"),
    ],
)
def test_an_invalid_shared_field_is_refused_with_its_location(
    annotation: Any, options: dict[str, Any], error: str
) -> None:
    plugin = Plugin("game", version="1")
    default: Any = {} if "dict" in str(annotation) else annotation()
    cls = type(
        "Match", (RoomObject,), {"__annotations__": {"x": annotation}, "x": shared(default, **options)}
    )
    plugin.room("match")(cls)
    with pytest.raises(
        PluginLoadError, match=f"test_shared_fields.py:[0-9]+: kind match, field 'x': {error}"
    ):
        assemble([plugin])


def test_only_rooms_and_user_objects_can_have_shared_fields() -> None:
    plugin = Plugin("game", version="1")

    @plugin.kind("player")
    class Player(Object):
        gold: int = shared(0)

    with pytest.raises(PluginLoadError, match="no client sees the shared field 'gold'"):
        assemble([plugin])

    @plugin.method("player.earn")
    def earn(ctx: Any, me: Player) -> None:
        me.gold += 1

    earn.__annotations__["me"] = Player
    assert [one.name for one in assemble([plugin]).kinds.by_name["player"].shared] == ["gold"]

    wrong = Plugin("wrong", version="1")
    fields = {"__annotations__": {"bag": dict[str, int]}, "bag": shared({}, owner=True)}
    wrong.kind("player")(type("Player", (Object,), fields))
    with pytest.raises(PluginLoadError, match="`owner` is for fields of a RoomObject"):
        assemble([wrong])
