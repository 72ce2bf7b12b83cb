"""The values of the field `cs_intent`, which says why an entity has its route. It is "" for no reason.

Only kinds with `on_arrive` and those of editable worlds have the field, so other worlds do not pay for it.
"""

from __future__ import annotations

from typing import Final

INTENT: Final = "cs_intent"

PURPOSE: Final = "cs_purpose"
"""The field with the game's own name for a walk. Only kinds whose `on_arrive` takes a `purpose` have it."""

WALK: Final = "walk"
"""The route ends at the goal, and `on_arrive` has not run yet."""

DETOUR: Final = "detour"
"""`detour X Y REACH`: the route ends before a new wall, and a path to this goal has yet to be found."""

HOLD: Final = "hold"
"""`hold DX DY UNTIL`: the player holds this direction of `avatar.steer`, until this world time."""

LAND: Final = "land"
"""The entity was put on a tile that the group did not know, and has yet to be moved to a free one."""
