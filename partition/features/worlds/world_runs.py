"""What a game with worlds adds to each run of a handler: world time, and the pace of avatars."""

from __future__ import annotations

from typing import Final, TypeAlias

from connserver.protocol.objects import Object
from connserver.protocol.records import replace
from connserver.world import Avatar
from connserver.world.avatar import MOVES, STEER
from connserver.world.context import running
from partition.messages.callers import Caller
from partition.objects.store import Store
lazy from partition.context.context import RunContext
lazy from partition.kernel.handlers.effects import Outcome
lazy from partition.kernel.handlers.methods import Method

ENTITY_HOOKS: Final = frozenset({"think", "_cs_arrive", "_cross_areas", "_crossed_earlier"})
"""The handlers in which an entity acts by itself."""
Pace: TypeAlias = tuple[Avatar, float]
"""An avatar, and its speed before the handler."""


class WorldRuns:
    """Implements `Interceptor`."""

    def may_overtake(self, method: Method) -> bool:
        """Moves stay responsive while an avatar is lent."""
        return method.name in MOVES

    def prepare(self, context: RunContext, me: int) -> None:
        """Load the zone of an entity."""
        if (zones := context.zones) is not None:
            zones.prepare(me)

    def begin(
        self, context: RunContext, targets: tuple[Object, ...], offset: float, input_time: float
    ) -> Pace | None:
        """Set the handler's clocks. An avatar lags behind with its inputs."""
        running.set(context)
        context.world_time = context.present = context.now + offset
        if input_time:
            context.input_time = input_time - offset
        if not (targets and isinstance(avatar := targets[0], Avatar)):
            return None
        pace = avatar, avatar.speed
        if avatar.cs_input_lag_s:
            context.world_time = avatar._own_time(context.present)
        return pace

    def before_commit(self, state: Pace) -> None:
        """Apply a lower speed to the current route."""
        avatar, speed = state
        if avatar.speed != speed:
            avatar._slow_down(speed)

    def after_commit(self, state: Pace, context: RunContext, outcome: Outcome, store: Store) -> None:
        """Keep later inputs from being backdated to before what the handler has done."""
        has_changed = context.me in store.changed_entities and context.method.name != STEER
        if has_changed or outcome.images or outcome.effects or outcome.edits:
            store.set_transient(state[0]._oid, "cs_route_final_at", context.world_time)

    def with_source(self, caller: Caller, method: Method, target: Object) -> Caller:
        """Note who begins an action in one of the ENTITY_HOOKS. Its rows get that ID, but no user's name.

        That is the entity, whose spawn the history knows. An avatar walks for its user, who may have
        disconnected meanwhile, but its `think` is a rule of the game.
        """
        if method.attribute not in ENTITY_HOOKS:
            return caller
        if not isinstance(target, Avatar):
            return replace(caller, source=target.oid)
        return caller if method.attribute == "think" else replace(caller, source=target.user.oid)
