"""Ticks the awake zones: movement, spawn points, AI updates, ghosts and frames.

All zones of a world are simulated before any sends its frames, so a change crosses a border within the group
in the same tick. The work is a generator that is resumed in time slices, so requests run in between, and
under overload all zones slow down together. AI updates delay the frames by at most a part of a tick. The rest
run after the frames, so that a burst of them, or overload, slows the monsters before the players.

Ticks are scheduled in Unix time, like all timed work. The times within zones are world time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from heapq import heappop
from itertools import islice
from math import floor, inf, isfinite
from typing import Final

from connserver.protocol.model import Message
from connserver.world.places import Point
from partition.callbacks.effects import SYSTEM_CALLER, Caller, Outcome
from partition.callbacks.plugin_table import Method
from partition.group.core import Core
from partition.group.faults.crash_guard import CrashGuard, NoCrashGuard
from partition.group.faults.suspects import key_of
from partition.group.worlds.entries import Entry
from partition.group.worlds.frames import Publication
from partition.group.worlds.ghosts import GhostExchange
from partition.group.worlds.homes import Homes
from partition.group.worlds.inputs import AvatarInputs
from partition.group.worlds.messages import Messages
from partition.group.worlds.population import Spawner
from partition.group.worlds.time_floor import TimeFloor
from partition.group.worlds.zone import Zone
from partition.group.worlds.zones import ZoneRegistry

SWEEP_INTERVAL_S: Final = 1.0
"""How often lingering avatars, sleeping zones and instances are checked."""

UNLOAD_S: Final = 60.0
"""A zone that is asleep and unused for this long is dropped from memory."""

FAILED_THINK_S: Final = 5.0
"""The pause after `think` has failed."""

THINK_SHARE: Final = 0.2
"""The part of a tick for which frames wait for AI updates."""

LATE_THINK_S: Final = 1.0
"""A world is reported as slow if an AI update has been waiting for this long."""

MESSAGE_ROUNDS: Final = 4
"""Enough for a message and its answer to cross a border within the group."""

MAX_CROSSINGS: Final = 64
"""Per entity and tick, in case its area handlers keep sending it back and forth."""

SLOW: Final = 0.8
"""A world is reported as slow below this fraction of its tick rate."""


class WorldTicks:
    """The timed work of a group's worlds."""

    def __init__(
        self,
        core: Core,
        zones: ZoneRegistry,
        homes: Homes,
        spawner: Spawner,
        ghosts: GhostExchange,
        messages: Messages,
        time_floor: TimeFloor,
        inputs: AvatarInputs,
    ) -> None:
        self._zones = zones
        self._homes = homes
        self._spawner = spawner
        self._ghosts = ghosts
        self._messages = messages
        self._time_floor = time_floor
        self._inputs = inputs
        self._dispatcher = core.dispatcher
        self._store = core.dispatcher.store
        self._loans = core.loans
        self._outcomes = core.outcomes
        self._router = core.router
        self._turn = core.turn
        self._guard: CrashGuard = NoCrashGuard()
        self._work: Iterator[Zone | None] | None = None
        self._due: dict[str, float] = {}
        """The next tick of each world."""
        self._rates: dict[str, float] = {}
        """The recent rate of each world, as a fraction of its `hz`."""
        self._due_thinks: deque[tuple[Zone, Entry, float]] = deque()
        """The entities that wait to think, and since when."""
        self._sweep_at = 0.0
        self._keys: dict[tuple[str, str], int] = {}
        zones.cross_areas = partial(self._cross_areas, in_request=True)

    def clear(self) -> None:
        """Abandon the current tick, because the plugins have changed."""
        self._work = None
        self._due_thinks.clear()
        self._keys.clear()

    def next_due(self) -> float:
        """Return when `run` is next needed: 0 for immediately, infinity if nothing is scheduled."""
        zones = self._zones
        if not (zones.loaded or self._spawner.instances):
            return inf
        if self._work is not None or self._store.changed_entities:
            return 0.0
        if not zones.awake:
            return 0.0 if self._messages.queue else self._sweep_at
        return min(self._sweep_at, *(self._due.get(name, 0.0) for name in self._dispatcher.plugins.worlds))

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Start or continue the work that is due."""
        if self.next_due() > self._turn.now and not self._has_clock_gone_back():
            return
        self._guard, clock = guard, self._dispatcher.clock
        work = self._work = self._work or self._run_due()
        began = clock()
        for zone in work:
            if zone is not None:
                before, began = began, clock()
                zone.busy_s += began - before
            self._turn.end_if_large()
            if not has_time_left():
                return
        self._work = None

    def _has_clock_gone_back(self) -> bool:
        return self._sweep_at > self._turn.now + SWEEP_INTERVAL_S

    def slow(self) -> list[dict[str, str]]:
        """The worlds that tick much less often than declared, or whose AI updates are late."""
        oldest = islice(self._due_thinks, 1)
        late = {zone.world.name for zone, _, since in oldest if self._turn.world_time - since > LATE_THINK_S}
        worlds = {zone.world.name: zone.world for zone in self._zones.awake.values()}
        return [
            {"method": f"{name}.tick", "plugin": world.avatar.kind.plugin}
            for name, world in sorted(worlds.items())
            if self._rates.get(name, 1.0) < SLOW or name in late
        ]

    # --- one tick; each `yield` names the zone that has worked, and lets requests run ---

    def _run_due(self) -> Iterator[Zone | None]:
        if self._has_clock_gone_back():
            self._due.clear()
            self._sweep_at = 0.0
        due_worlds = self._take_due_worlds()
        zones = [zone for zone in self._zones.awake.values() if zone.world.name in due_worlds]
        self._settle()
        for zone in zones:
            self._inputs.run_waiting_moves(zone)
            self._simulate(zone)
            yield zone
        worlds = self._dispatcher.plugins.worlds
        fastest_hz = max((world.declared.hz for world in worlds.values()), default=1.0)
        yield from self._run_thinks(self._turn.now + THINK_SHARE / fastest_hz)
        yield from self._deliver_messages()
        for zone in zones:
            self._ghosts.send(zone)
            yield zone
        for zone in zones:
            Publication(zone, self._turn).send()
            yield zone
        if self._turn.now >= self._sweep_at:
            self._sweep_at = floor(self._turn.now / SWEEP_INTERVAL_S + 1) * SWEEP_INTERVAL_S
            yield from self._sweep()
        yield from self._run_thinks(min((self._due[name] for name in worlds), default=0.0))

    def _take_due_worlds(self) -> set[str]:
        now, names = self._turn.now, set()
        active = {zone.world.name for zone in self._zones.awake.values()}
        for name, world in self._dispatcher.plugins.worlds.items():
            due, period = self._due.get(name, 0.0), 1 / world.declared.hz
            if now >= due:
                # At multiples of the period, when gateways forward the inputs and other groups tick too.
                self._due[name] = (floor(now / period + 1e-3) + 1) * period - 1e-6
                names.add(name)
                if name not in active:
                    self._rates.pop(name, None)
                else:
                    rate = period / max(self._due[name] - due, period)
                    self._rates[name] = 0.9 * self._rates[name] + 0.1 * rate if name in self._rates else 1.0
        return names

    def _simulate(self, zone: Zone) -> None:
        if zone.players:
            self._zones.wake(zone)
        zone.advance(self._turn.world_time)
        for entry in list(zone.crossing.values()):
            self._cross_areas(zone, entry)
        self._hand_over_leaving(zone)
        self._spawner.spawn_due(zone)
        self._router.deliver_local()
        # AI updates that become due during this tick wait for the next, or one that returns 0 would never
        # let it end.
        queue, now = zone.think_queue, self._turn.world_time
        while queue and queue[0][0] <= now:
            think_at, key = heappop(queue)
            thinker = zone.entries.get(key)
            if thinker is not None and thinker.think_at == think_at and not thinker.is_asleep:
                thinker.think_at = -inf
                self._due_thinks.append((zone, thinker, now))

    def _run_thinks(self, until: float) -> Iterator[Zone]:
        while self._due_thinks and self._turn.now < until:
            zone, entry, _ = self._due_thinks.popleft()
            if entry.think_at == -inf:  # a request may have removed it since
                self._think(zone, entry)
                yield zone

    def _hand_over_leaving(self, zone: Zone) -> None:
        for entry in zone.leaving.values():
            if (entity := self._zones.read(entry.body)) is not None:
                self._store.changed_entities[entry.body] = entity
        zone.leaving.clear()
        self._settle()

    def _settle(self) -> None:
        self._homes.settle()
        self._router.deliver_local()

    def _cross_areas(
        self, zone: Zone, entry: Entry, at_least: float = 0.0, *, in_request: bool = False
    ) -> None:
        """Run the handlers of the areas that an entity has reached at its own time, or at a later one."""
        now = self._turn.world_time
        is_due = entry.crossings and entry.crossings[0].begin <= now
        if not is_due or (entity := self._zones.read(entry.body)) is None:
            return
        until = max(entity._own_time(now), min(at_least, now))
        for _ in range(MAX_CROSSINGS):
            if not entry.crossings or (crossing := entry.crossings[0]).begin > until:
                return
            self._zones.set_crossings(zone, entry, entry.crossings[1:])
            # If the entity has gone on since, the handler runs in the past, where it can still stop it.
            time = until if until < crossing.end else crossing.time
            self._cross(
                zone, entry, crossing.point, partial(self._run_area_hook, zone, entry, time, in_request)
            )

    def _cross(
        self, zone: Zone, entry: Entry, point: Point, run_hook: Callable[[str], Outcome | None]
    ) -> None:
        """Leave and enter areas, each in its own transaction, so that a failing handler disables no other."""
        entity = self._zones.read(entry.body)
        assert entity is not None
        keys, route, body = entity.tiles.area_keys, entry.planned, entry.body
        before, after = keys.unpack(entity.area_ids, *point), entity.tiles.objects_at(*point)
        inside = before
        self._store.set_transient(body, "area_ids", keys.pack(inside))  # the map may have been edited
        for area in [area for area in (*before, *after) if (area in before) != (area in after)]:
            outcome = run_hook(key := keys.pack([area]))
            if outcome is not None and outcome.waits_for:
                crossed: Message = {
                    "map": entity.map,
                    "key": key,
                    "at": [*point],
                    "has_entered": area in after,
                }
                self._loans.defer(
                    body, entry.kind.hooks["earlier areas"], crossed, self._caller_of(zone, entry)
                )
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

    def _run_area_hook(
        self, zone: Zone, entry: Entry, time: float, in_request: bool, key: str
    ) -> Outcome | None:
        method, caller = entry.kind.hooks["areas"], self._caller_of(zone, entry)
        if not in_request:
            return self._run_hook(zone, entry, method, caller, (time, key))
        if not self._allowed_key(method.name, zone.name):
            return None
        # The request keeps the blame for a crash.
        outcome = self._dispatcher.on_entity(method, entry.body, caller, self._turn.now, (time, key))
        self._outcomes.apply(outcome, caller)
        return outcome

    def _think(self, zone: Zone, entry: Entry) -> None:
        if entry.cell not in zone.watchers:
            entry.think_at, entry.is_asleep = 0.0, True
            return
        method, entry.think_at = entry.kind.hooks["think"], inf
        outcome = self._run_hook(zone, entry, method, SYSTEM_CALLER)
        if not entry.body or entry.think_at != inf:
            return  # it has left, or has woken itself
        if outcome is not None and outcome.waits_for:
            zone.schedule_think(entry, self._turn.world_time)
            self._retry(outcome.waits_for, "think", zone, entry, partial(self._think, zone, entry))
        elif outcome is None or outcome.error is not None:
            zone.schedule_think(entry, self._turn.world_time + FAILED_THINK_S)
        elif isinstance(outcome.result, dict):
            delay = outcome.result.get("result")
            if isinstance(delay, (int, float)) and isfinite(delay):
                # Half a tick early, so that a delay of n ticks does not take n + 1.
                zone.schedule_think(entry, self._turn.world_time + delay - 0.5 / zone.world.declared.hz)
            else:
                self._dispatcher.report(f"{method.name} must return a number of seconds or None")

    def _retry(self, lent: int, name: str, zone: Zone, entry: Entry, work: Callable[[], None]) -> None:
        """Repeat work on an entity as soon as a loan ends. By the next tick, another may have begun."""

        def retry(guard: CrashGuard) -> None:
            if entry.body and self._zones.loaded.get(zone.name) is zone:
                work()

        self._loans.retry(lent, (name, entry.id), retry)

    def _run_hook(
        self, zone: Zone, entry: Entry, method: Method, caller: Caller, arguments: tuple[object, ...] = ()
    ) -> Outcome | None:
        """Run a handler under the crash guard, or return None if it has crashed workers in this zone."""
        if not self._enter(method.name, zone.name):
            return None
        outcome = self._dispatcher.on_entity(method, entry.body, caller, self._turn.now, arguments)
        if outcome.images or outcome.effects or self._store.changed_entities:  # most change nothing
            self._outcomes.apply(outcome, caller)
            self._router.deliver_local()  # while the crash guard still has its key
        self._guard.enter(0)
        return outcome

    def _enter(self, name: str, zone: str) -> bool:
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

    def _deliver_messages(self) -> Iterator[Zone | None]:
        """Deliver the queued messages. Longer chains of messages continue in the next tick."""
        queue = self._messages.queue
        for _ in range(MESSAGE_ROUNDS):
            for _ in range(len(queue)):
                message = queue.popleft()
                self._messages.deliver(message, self._enter(message.method, message.zone))
                self._router.deliver_local()
                self._guard.enter(0)
                yield self._zones.loaded.get(message.zone)

    # --- once a second ---

    def _sweep(self) -> Iterator[Zone | None]:
        if self._zones.awake:
            self._time_floor.record()
        for zone in list(self._zones.loaded.values()):
            now = self._turn.world_time
            zone.load, zone.busy_s = zone.busy_s / SWEEP_INTERVAL_S, 0.0
            if zone.players:
                self._park_lingering(zone)
            elif now >= zone.awake_until:
                self._zones.awake.pop(zone.name, None)
                self._ghosts.stop(zone)
                zone.advance(now)
                self._hand_over_leaving(zone)
                zone.end_publication()
                if now - max(zone.used_at, zone.awake_until) > UNLOAD_S and not zone.moving:
                    self._zones.loaded.pop(zone.name, None)
                    self._keys.clear()
            yield zone
        while self._spawner.expire_instance():
            self._router.deliver_local()
            yield None

    def _park_lingering(self, zone: Zone) -> None:
        avatar = zone.world.avatar
        until = self._turn.world_time - avatar.declared.linger_s
        for player in [p for p in zone.players.values() if p.controller is None and p.alone_since <= until]:
            self._cross_areas(zone, player.entry, inf)
            body, on_leave = player.entry.body, avatar.hooks.get("on_leave")
            if not body:
                continue
            caller, outcome = player.caller or SYSTEM_CALLER, Outcome()
            if on_leave is not None and self._enter(on_leave.name, zone.name):
                outcome = self._dispatcher.hook(on_leave, body, caller, self._turn.now)
            if outcome.waits_for:
                self._retry(
                    outcome.waits_for, "park", zone, player.entry, partial(self._park_lingering, zone)
                )
                self._guard.enter(0)
                continue
            # It is parked wherever `on_leave` has teleported it, and must not be handed over first.
            if body in self._store:
                self._store.changed_entities.pop(body, None)
            self._outcomes.apply(outcome, caller)
            if (entity := self._zones.read(body)) is not None:
                self._homes.park(entity)
            self._router.deliver_local()
            self._guard.enter(0)
