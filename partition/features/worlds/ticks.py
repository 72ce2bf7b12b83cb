"""Ticks the awake zones: movement, spawn points, AI updates, ghosts and frames.

All zones of a world are simulated before any sends its frames, so a change crosses a border within the group
in the same tick. The work is a generator that is resumed in time slices, so requests run in between, and
under overload all zones slow down together. AI updates delay the frames by at most a part of a tick. The rest
run after the frames, so that a burst of them slows the monsters before the players.

Under overload, inputs are deferred and run between ticks. They can stretch the interval to SLOWEST_TICK_S,
and beyond that get a fixed share of the time. AI updates keep their part of each tick.

Ticks are scheduled in Unix time, like all timed work. The times within zones are world time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from heapq import heappop
from math import floor, inf
from typing import Final

from partition.features.core import Core
from partition.features.inputs.budgets import SLOWEST_TICK_S
from partition.features.worlds.entries import Entry
from partition.features.worlds.ghosts import GhostExchange
from partition.features.worlds.handlers import TickHandlers
from partition.features.worlds.homes import Homes
from partition.features.worlds.inputs import AvatarInputs
from partition.features.worlds.instances import Instances
from partition.features.worlds.messages import Messages
from partition.features.worlds.players import Players
from partition.features.worlds.population import Spawner
from partition.features.worlds.projectiles.flights import Flights
from partition.features.worlds.time_floor import TimeFloor
from partition.features.worlds.views.frames import Publication
from partition.features.worlds.views.tracking import Tracking
from partition.features.worlds.zone import Zone
from partition.features.worlds.zones import ZoneRegistry
from partition.kernel.crash_guard import CrashGuard

SWEEP_INTERVAL_S: Final = 1.0
"""How often lingering avatars, sleeping zones and instances are checked."""

UNLOAD_S: Final = 60.0
"""A zone that is asleep and unused for this long is dropped from memory."""

CONNECT_SLICES: Final = 12
CONNECT_S: Final = 0.3
"""Gateways connect while a new primary loads, and its event loop needs some iterations to accept them. The
first frames wait for that, because they would be lost, but for at most this many time slices or seconds.
"""

EARLY_GHOSTS: Final = 0.3
"""Groups tick at the same time, so a tick's ghosts miss the frames of other groups. What inputs have changed
is therefore also sent to those this part of a period ahead.
"""

THINK_SHARE: Final = 0.2
"""The part of a tick for which frames wait for AI updates, and again for detours around new walls."""

MAX_STRETCH: Final = 3
"""Deferred inputs stretch the interval of a fast world to at most this many periods."""

MIN_INPUT_SHARE: Final = 0.25
"""However long a tick has taken, deferred inputs then run for this part of its duration."""

LATE_THINK_S: Final = 1.0
"""A world is reported as slow if AI updates have been waiting without a break for this long."""

MESSAGE_ROUNDS: Final = 4
"""Enough for a message and its answer to cross a border within the group."""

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
        instances: Instances,
        ghosts: GhostExchange,
        messages: Messages,
        handlers: TickHandlers,
        time_floor: TimeFloor,
        inputs: AvatarInputs,
        players: Players,
    ) -> None:
        self.awaits_gateways = False
        """Set by a worker, whose first frames after a failover wait for its gateways to connect."""
        self._players = players
        self._zones = zones
        self._homes = homes
        self._spawner = spawner
        self._instances = instances
        self._ghosts = ghosts
        self._messages = messages
        self._time_floor = time_floor
        self._inputs = inputs
        self._dispatcher = core.dispatcher
        self._store = core.dispatcher.store
        self._router = core.router
        self._turn = core.turn
        self._handlers = handlers
        self._flights = Flights(core, zones, ghosts, messages)
        self._tracking = Tracking(core, zones)
        self._work: Iterator[Zone | None] | None = None
        """The rest of a tick that its time slice has interrupted, or None."""
        self._due: dict[str, float] = {}
        """The next tick of each world."""
        self._rates: dict[str, float] = {}
        """The recent rate of each world, as a fraction of its `hz`."""
        self._due_thinks: deque[tuple[Zone, Entry]] = deque()
        """The entities that wait to think. Their `think_at` is -inf, unless it has been changed since."""
        self._thinks_since = 0.0
        """The world time at which a tick last found `_due_thinks` empty."""
        self._began_at = -inf
        """When the last tick began, on the dispatcher's clock."""
        self._connect_slices = 0
        """For how many time slices the first frames have waited; see CONNECT_SLICES."""
        self._connect_by = inf
        """When that wait ends, or infinity until it begins."""
        self._early_ghosts_at = inf
        """See EARLY_GHOSTS. Infinity if nothing is to be sent before the next tick."""
        self._sweep_at = 0.0

    def clear(self) -> None:
        """Abandon the current tick, because the plugins have changed."""
        self._work = None
        self._inputs.is_tick_late = False
        self._due_thinks.clear()
        self._tracking.clear()
        self._handlers.clear()

    def next_due(self) -> float:
        """Return when `run` is next needed: 0 for immediately, infinity if nothing is scheduled."""
        zones = self._zones
        if not (zones.loaded or self._instances.expiry or zones.terrains.has_work):
            return inf
        if self._work is not None or self._store.changed_entities or self._inputs.backlog.queues:
            return 0.0
        if zones.terrains.loaded and (zones.terrains.changes or zones.terrains.blockers.unsent):
            return 0.0
        due_at = min(self._sweep_at, zones.terrains.keeper.due_at)
        if not zones.awake:
            return 0.0 if self._messages.queue else due_at
        return min(due_at, self._early_ghosts_at, self._next_tick())

    def _next_tick(self) -> float:
        return min((self._due.get(name, 0.0) for name in self._dispatcher.plugins.worlds), default=inf)

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Start or continue the work that is due."""
        if self.next_due() > self._turn.now and not self._has_clock_gone_back():
            return
        if self.awaits_gateways and self._players.unconfirmed:
            self._resume_frames()
            return
        self.awaits_gateways = False
        clock = self._dispatcher.clock
        work = self._work = self._work or self._run_due()
        began = clock()
        for zone in work:
            before = began
            began = clock()
            if zone is not None:
                zone.busy_s += began - before
            self._turn.end_if_large()
            if not has_time_left():
                self._inputs.is_tick_late = began - self._began_at > self._period_s()
                return
        self._work = None
        self._inputs.is_tick_late = False

    def _resume_frames(self) -> None:
        """Send a new primary's snapshots in one slice, ahead of the work that the failover has piled up."""
        self._connect_slices += 1
        self._connect_by = min(self._connect_by, self._turn.now + CONNECT_S)
        may_wait = self._connect_slices <= CONNECT_SLICES and self._turn.now < self._connect_by
        if may_wait and self._players.lacks_gateways():
            self._inputs.is_tick_late = True
            return
        self._inputs.is_tick_late = self.awaits_gateways = False
        self._take_due_worlds()
        for zone in self._zones.awake.values():
            Publication(zone, self._turn).send()
            self._turn.end_if_large()

    def _period_s(self) -> float:
        """The tick period of the fastest world."""
        return 1 / max((world.declared.hz for world in self._dispatcher.plugins.worlds.values()), default=1.0)

    def _has_clock_gone_back(self) -> bool:
        return self._sweep_at > self._turn.now + SWEEP_INTERVAL_S

    def slow(self) -> list[dict[str, str]]:
        """The worlds that tick much less often than declared, or whose AI updates or inputs are late."""
        late = self._inputs.backlog.late_worlds()
        if self._turn.world_time - self._thinks_since > LATE_THINK_S:
            late |= {zone.world.name for zone, _ in self._due_thinks}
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
        if self._inputs.backlog.queues:
            yield from self._inputs.run_deferred(self._inputs_until())
        self._zones.terrains.generation.advance(self._zones.awake.values())
        due_worlds = self._take_due_worlds()
        zones = [zone for zone in self._zones.awake.values() if zone.world.name in due_worlds]
        self._settle()
        if self._turn.now >= self._early_ghosts_at:
            self._early_ghosts_at = inf
            if not due_worlds:
                self._ghosts.send_to_other_groups()
        if not self._due_thinks:
            self._thinks_since = self._turn.world_time
        if zones and self._zones.obstacles.waiting:
            yield from self._zones.obstacles.run_waiting(self._turn.now + THINK_SHARE * self._period_s())
        placed_at = self._turn.world_time
        for zone in zones:
            if zone.has_waiting_moves:
                self._inputs.run_waiting_moves(zone)
            self._simulate(zone)
            yield zone
        yield from self._run_thinks(self._turn.now + THINK_SHARE * self._period_s())
        for zone in zones:
            if zone.flights:
                yield from self._flights.advance(zone)
        yield from self._deliver_messages()
        for zone in zones:
            if self._ghosts.send(zone) and zone.players:
                self._early_ghosts_at = self._next_tick() - EARLY_GHOSTS * self._period_s()
            yield zone
        if self._tracking.trackers and zones:
            self._tracking.update()
        for zone in zones:
            zone.placed_at = placed_at  # only now have its ghosts followed their originals
            Publication(zone, self._turn, self._zones.terrains).send()
            yield zone
        self._players.confirm_controllers()
        self._zones.terrains.replicas.request_missing()
        self._zones.terrains.generation.advance(self._zones.awake.values())
        if self._zones.terrains.keeper.tasks:
            self._zones.terrains.keeper.store_ready()
        if self._turn.now >= self._sweep_at:
            self._sweep_at = floor(self._turn.now / SWEEP_INTERVAL_S + 1) * SWEEP_INTERVAL_S
            yield from self._sweep()
        for zone in self._run_thinks(min(self._early_ghosts_at, self._next_tick())):
            yield zone
            if self._inputs.backlog.queues:
                break  # this is spare time, which players need now

    def _inputs_until(self) -> float:
        """Return until when deferred inputs can delay the next tick, on the dispatcher's clock."""
        now = self._dispatcher.clock()
        longest_s = min(MAX_STRETCH * self._period_s(), SLOWEST_TICK_S)
        shortest_s = min(MIN_INPUT_SHARE * (now - self._began_at), SLOWEST_TICK_S)
        return max(self._began_at + longest_s, now + shortest_s)

    def _take_due_worlds(self) -> set[str]:
        """Return the names of the worlds that must tick now, and schedule their next ticks."""
        now = self._turn.now
        names = set()
        active = {zone.world.name for zone in self._zones.awake.values()}
        for name, world in self._dispatcher.plugins.worlds.items():
            due = self._due.get(name, 0.0)
            period = 1 / world.declared.hz
            if now >= due:
                # At multiples of the period, when gateways forward the inputs and other groups tick too.
                # The small terms keep rounding from repeating this tick, or from missing the next.
                self._due[name] = (floor(now / period + 1e-3) + 1) * period - 1e-6
                self._began_at = self._dispatcher.clock()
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
            self._handlers.cross_areas(zone, entry)
        self._hand_over_leaving(zone)
        self._spawner.spawn_due(zone)
        self._router.deliver_local()
        # AI updates that become due during this tick wait for the next, or one that returns 0 would never
        # let it end.
        queue = zone.think_queue
        now = self._turn.world_time
        while queue and queue[0][0] <= now:
            think_at, key = heappop(queue)
            thinker = zone.entries.get(key)
            if thinker is not None and thinker.think_at == think_at and not thinker.is_asleep:
                thinker.think_at = -inf
                self._due_thinks.append((zone, thinker))

    def _run_thinks(self, until: float) -> Iterator[Zone]:
        while self._due_thinks and self._turn.now < until:
            zone, entry = self._due_thinks.popleft()
            if entry.crossings:  # it may have arrived while it waited for its turn
                self._handlers.cross_areas(zone, entry)
            if entry.think_at == -inf:  # a request may have removed it since
                self._handlers.think(zone, entry)
                yield zone

    def _hand_over_leaving(self, zone: Zone) -> None:
        for entry in zone.take_leaving():
            if (entity := self._zones.read(entry.body)) is not None:
                self._store.changed_entities[entry.body] = entity
        self._settle()

    def _settle(self) -> None:
        self._homes.settle()
        self._router.deliver_local()

    def _deliver_messages(self) -> Iterator[Zone | None]:
        """Deliver the queued messages. Longer chains of messages continue in the next tick."""
        queue = self._messages.queue
        for _ in range(MESSAGE_ROUNDS):
            for _ in range(len(queue)):
                message = queue.popleft()
                self._handlers.deliver(message)
                yield self._zones.loaded.get(message.zone)

    # --- once a second ---

    def _sweep(self) -> Iterator[Zone | None]:
        if self._zones.awake:
            self._time_floor.record()
        self._zones.with_arrivals.keep_only(self._zones.awake.keys())
        for zone in list(self._zones.loaded.values()):
            now = self._turn.world_time
            zone.load = zone.busy_s / SWEEP_INTERVAL_S
            zone.busy_s = 0.0
            if zone.players:
                self._handlers.take_lingering_offline(zone)
                if zone.players:
                    self._instances.note_players(zone.name)
            elif now >= zone.awake_until and not zone.flights:
                self._zones.awake.pop(zone.name, None)
                self._ghosts.stop(zone)
                zone.advance(now)
                self._hand_over_leaving(zone)
                zone.end_publication()
                if now - max(zone.used_at, zone.awake_until) > UNLOAD_S and not zone.moving:
                    self._zones.loaded.pop(zone.name, None)
                    self._handlers.clear()
            yield zone
        self._zones.obstacles.sweep()
        self._zones.terrains.sweep(self._zones.loaded.values(), self._zones.obstacles.by_chunk)
        while self._instances.expire_one():
            self._router.deliver_local()
            yield None
