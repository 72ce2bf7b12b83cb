"""Runs the handlers that ticks call on entities, under the crash guard."""

from __future__ import annotations

from math import inf
from typing import Final

from connserver.plugin import Result
from connserver.protocol.model import Message
from connserver.world.intents import INTENT, WALK
from connserver.world.places import Point, split_place
from partition.features.core import Core
from partition.features.worlds.deferred import Deferred
from partition.features.worlds.entries import Entry
from partition.features.worlds.homes import Homes
from partition.features.worlds.messages import Messages
from partition.features.worlds.zone import Zone
from partition.features.worlds.zones import ZoneRegistry
from partition.kernel.crash_guard import quarantine_error
from partition.kernel.executor import Again
from partition.kernel.handlers.effects import Call, Outcome
from partition.kernel.handlers.invocation import Invocation
from partition.kernel.handlers.methods import Method
from partition.kernel.handlers.policies import ARRIVAL, AVATAR_LEAVE, ENTITY_EVENT, STORED, THINK
from partition.kernel.suspects import key_of
from partition.kernel.waiting.work import Repeat
from partition.messages.callers import SYSTEM_CALLER, Caller
from partition.messages.operations import CallMode, CallObject
from partition.messages.world_operations import CallEntity, EntityMessage

FAILED_THINK_S: Final = 5.0
"""The pause after `think` has failed."""

MAX_CROSSINGS: Final = 64
"""Per entity and tick, in case its area handlers keep sending it back and forth."""


class TickHandlers:
    """AI updates, messages, area handlers, `on_arrive` and `on_leave`."""

    def __init__(self, core: Core, zones: ZoneRegistry, homes: Homes, messages: Messages) -> None:
        self._guard = core.host.crash_guard
        self._zones = zones
        self._homes = homes
        self._messages = messages
        self._dispatcher = core.dispatcher
        self._store = core.dispatcher.store
        self._calls = core.calls
        self._executor = core.executor
        self._outcomes = core.outcomes
        self._router = core.router
        self._turn = core.turn
        self._keys: dict[tuple[str, str], int] = {}

    def clear(self) -> None:
        """Forget what is cached about plugins and zones."""
        self._keys.clear()

    def deliver(self, message: EntityMessage) -> None:
        """Deliver a message between entities."""
        self._messages.deliver(message, self._enter(message.method, message.zone))
        self._router.deliver_local()
        self._guard.enter(0)

    def cross_areas(
        self, zone: Zone, entry: Entry, at_least: float = 0.0, *, in_request: bool = False
    ) -> None:
        """Run the handlers of the areas and the goal that an entity has reached at its own time, or later.

        Requests call this first, because they could otherwise act behind a guard.
        """
        now = self._turn.world_time
        is_due = entry.crossings and entry.crossings[0].begin <= now
        if not is_due or (entity := self._zones.read(entry.body)) is None:
            return
        until = max(entity._own_time(now), min(at_least, now))
        for _ in range(MAX_CROSSINGS):
            if not entry.crossings or (crossing := entry.crossings[0]).begin > until:
                return
            self._zones.set_crossings(zone, entry, entry.crossings[1:])
            if crossing.is_arrival:
                self._arrive(zone, entry, in_request)
                return
            # If the entity has gone on since, the handler runs in the past, where it can still stop it.
            time = until if until < crossing.end else crossing.time
            self._cross(zone, entry, crossing.point, time, in_request)

    def _arrive(self, zone: Zone, entry: Entry, in_request: bool) -> None:
        body = entry.body
        entity = self._zones.read(entry.body)
        if entity is None or entity.cs_intent != WALK:
            return
        self._store.set_transient(body, INTENT, "")  # first, so that it is saved with the handler's changes
        method = entry.kind.hooks["arrival"]
        caller = self._caller_of(zone, entry)
        arguments = entity._cs_arrival()
        later = CallEntity(
            CallObject(
                target=entity.oid,
                method=method.name,
                arguments=arguments,
                caller=caller,
                continuation=0,
            ).in_mode(CallMode.SERVER),
            body,
        )
        invocation = Invocation(ARRIVAL, method, body, caller, arguments)
        is_deferred = self._run_route_hook(zone, invocation, later, in_request)
        if is_deferred:
            self._outcomes.save_transients(body)  # or it would arrive again after a failover

    def _cross(self, zone: Zone, entry: Entry, point: Point, time: float, in_request: bool) -> None:
        """Leave and enter areas, each in its own transaction, so that a failing handler disables no other."""
        entity = self._zones.read(entry.body)
        assert entity is not None
        tiles = zone.world.declared.named_maps[entity.map]
        keys = tiles.area_keys
        route = entry.planned
        body = entry.body
        before = keys.unpack(entity.area_ids, *point)
        after = tiles.floor_at(point).objects_at(*point)
        left_or_entered = [area for area in (*before, *after) if (area in before) != (area in after)]
        inside = before  # the areas that it is in, as far as their handlers have run
        self._store.set_transient(body, "area_ids", keys.pack(inside))  # the map may have been edited
        for area in left_or_entered:
            key = keys.pack([area])
            hooks = entry.kind.hooks
            caller = self._caller_of(zone, entry)
            crossed: Message = {
                "map": split_place(entity.place)[0],
                "key": key,
                "at": [*point],
                "has_entered": area in after,
            }
            invocation = Invocation(ENTITY_EVENT, hooks["areas"], body, caller, None, (time, key))
            later = Deferred(body, self._dispatcher, hooks["earlier areas"], caller, crossed, may_fail=False)
            is_deferred = self._run_route_hook(zone, invocation, later, in_request)
            if is_deferred:
                inside = [*inside, area] if area in after else [each for each in inside if each is not area]
                self._store.set_transient(body, "area_ids", keys.pack(inside))
                self._outcomes.save_transients(body)  # or it would cross again after a failover
                continue
            if entry.planned is not route or (changed := self._zones.read(body)) is None:
                return  # the handler has moved or removed it, and a new route has its own crossings
            # An area counts as left even if its handler has failed.
            entered = keys.unpack(changed.area_ids, *point)
            inside = [each for each in entered if each is not area or area in after]
            self._store.set_transient(body, "area_ids", keys.pack(inside))
        self._store.set_transient(body, "area_ids", keys.pack(area for area in after if area in inside))

    def _run_route_hook(self, zone: Zone, invocation: Invocation, later: Again, in_request: bool) -> bool:
        """Run a handler, and return whether it has become a call. A request keeps the blame for a crash."""
        if in_request:
            may_run = self._allowed_key(invocation.method.name, zone.name) != 0
        else:
            may_run = self._enter(invocation.method.name, zone.name)
        if not may_run:
            if not invocation.policy.retries:
                return False
            invocation.error = quarantine_error(invocation.method.name)
        outcome = self._outcomes.run(invocation, later)
        is_deferred = outcome is None or outcome.is_restarted or outcome.is_skipped
        if not in_request:
            if not is_deferred:
                self._router.deliver_local()  # while the crash guard still has its key
            self._guard.enter(0)
        return is_deferred

    def think(self, zone: Zone, entry: Entry) -> None:
        """Run an AI update that is due, and schedule the next."""
        if zone.sleep_if_unseen(entry):
            return
        entry.think_at = inf
        method = entry.kind.hooks["think"]
        if not self._enter(method.name, zone.name):
            zone.schedule_think(entry, self._turn.world_time + FAILED_THINK_S)
            return
        outcome = self._executor.execute(
            Invocation(THINK, method, entry.body, SYSTEM_CALLER),
            Repeat(entry.id, self._think_if_here, (zone, entry)),
        )
        if outcome is not None and (outcome.images or outcome.effects or self._store.changed_entities):
            if outcome.is_restarted:
                self._think_as_transaction(zone, entry, outcome)
                return
            self._outcomes.apply(outcome, SYSTEM_CALLER)  # most updates change nothing
            self._router.deliver_local()  # while the crash guard still has its key
        self._guard.enter(0)
        self._think_again(zone, entry, outcome)

    def _think_if_here(self, zone: Zone, entry: Entry) -> None:
        """Repeat an update as soon as a loan ends. By the next tick, another may have begun."""
        if entry.body and self._zones.loaded.get(zone.name) is zone:
            self.think(zone, entry)

    def _think_as_transaction(self, zone: Zone, entry: Entry, restart: Outcome) -> None:
        def on_result(result: Result, _: object) -> None:
            self._think_again(zone, entry, Outcome(result=result.value, error=result.failure()))

        (call,) = restart.effects
        assert isinstance(call, Call)
        self._calls.send_from_memory(call, SYSTEM_CALLER, on_result)
        self._router.deliver_local()
        self._guard.enter(0)

    def _think_again(self, zone: Zone, entry: Entry, outcome: Outcome | None) -> None:
        """Schedule the next AI update, after the delay that the last one has returned."""
        if not entry.body or entry.think_at != inf:
            return  # it has left, or has woken itself
        if outcome is not None and outcome.error is None:
            delay = outcome.result.get("result") if isinstance(outcome.result, dict) else None
            if isinstance(delay, (int, float)):
                # Half a tick early, so that a delay of n ticks does not take n + 1.
                zone.schedule_think(entry, self._turn.world_time + delay - 0.5 / zone.world.declared.hz)
            elif outcome.result is not None:
                self._dispatcher.report(
                    f"{entry.kind.hooks['think'].name} must return a number of seconds or None"
                )
        elif outcome is None or outcome.is_skipped:
            zone.schedule_think(entry, self._turn.world_time)
        else:
            zone.schedule_think(entry, self._turn.world_time + FAILED_THINK_S)

    def _enter(self, name: str, zone: str) -> bool:
        """Tell the crash guard which handler is about to run. Returns False if it may not run."""
        if key := self._allowed_key(name, zone):
            self._guard.enter(key)
        return bool(key)

    def _allowed_key(self, name: str, zone: str) -> int:
        """Return the crash guard's key for a handler in a zone, or 0 if it may not run there."""
        method = self._dispatcher.plugins.internals.get(name)
        if method is None:
            return 0
        key = self._keys.get((name, zone))
        if key is None:
            key = self._keys[name, zone] = key_of("entity", name, zone, method.plugin, method.version)
        return key if self._guard.allows(key, name, method.plugin, method.version) else 0

    def _caller_of(self, zone: Zone, entry: Entry) -> Caller:
        player = zone.players.get(entry.id)
        return player.caller if player is not None and player.caller is not None else SYSTEM_CALLER

    def take_lingering_offline(self, zone: Zone) -> None:
        """Take the avatars out of the world whose players have been gone for `linger_s`."""
        avatar = zone.world.avatar
        cutoff = self._turn.world_time - avatar.declared.linger_s
        abandoned = [
            player
            for player in zone.players.values()
            if player.controller is None and player.alone_since <= cutoff
        ]
        for player in abandoned:
            self.cross_areas(zone, player.entry, inf)
            body = player.entry.body
            on_leave = avatar.hooks.get("on_leave")
            if not body:  # an area's handler has removed it, or sent it to another zone
                continue
            caller = player.caller or SYSTEM_CALLER
            outcome = Outcome() if on_leave is None else self._leave(zone, on_leave, body, caller)
            if outcome is None:
                self._guard.enter(0)
                continue
            # It goes offline wherever `on_leave` has teleported it, and must not be handed over first.
            if body in self._store:
                self._store.changed_entities.pop(body, None)
            self._outcomes.apply(outcome, caller)
            if (entity := self._zones.read(body)) is not None:
                self._homes.take_offline(entity)
            self._router.deliver_local()
            self._guard.enter(0)

    def _retry_lingering(self, zone: Zone) -> None:
        if self._zones.loaded.get(zone.name) is zone:
            self.take_lingering_offline(zone)

    def _leave(self, zone: Zone, on_leave: Method, body: int, caller: Caller) -> Outcome | None:
        """Run `on_leave`, or return None if it waits. If it fails, it follows the avatar as a call."""
        invocation = Invocation(AVATAR_LEAVE, on_leave, body, caller, {})
        if not self._enter(on_leave.name, zone.name):
            invocation.error = quarantine_error(on_leave.name)
        outcome = self._executor.execute(invocation, Repeat(zone.name, self._retry_lingering, (zone,)))
        if outcome is None or not outcome.failed:
            return outcome
        call = CallObject(
            target=self._dispatcher.public_id(body),
            method=on_leave.name,
            arguments={},
            caller=caller,
            continuation=0,
        ).in_mode(CallMode.HOOK)
        failed = Invocation(STORED, on_leave, body, caller, {}, error=outcome.error)
        return self._executor.execute(failed, CallEntity(call, body)) or Outcome()
