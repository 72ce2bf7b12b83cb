"""The volatile effects of entities: messages to other entities, events for players, and wake-ups.

*Volatile* means that they are not stored, so a failover or an overload can lose them.

A message (`entity.send`, or the hit of a projectile) is queued in the sender's zone, and a tick delivers it.
If that zone has only a *ghost* of the target, which is a copy of an entity across the border, the message is
forwarded to the zone that owns the target.

A message's handler can send further messages: two players who both reflect damage would never stop. Limiting
the length of such a chain is not enough, because it can double at each step. Each message therefore has an
*allowance*: how many messages it may lead to in all. If one with an allowance of 256 sends 4, each of
those gets (256 - 4) / 4 = 63.
"""

from __future__ import annotations

from collections import deque
from math import dist
from typing import Final

from connserver.cluster.feature_levels import FeatureLevel
from connserver.protocol.ids import partition_of
from connserver.protocol.records import replace
from connserver.world.declarations import HANDOVER_MARGIN
from connserver.world.projectile import hit_wall, hit_wall_by_call
from partition.features.core import Core
from partition.features.worlds.deferred import Deferred
from partition.features.worlds.ghosts import GhostExchange
from partition.features.worlds.layout import zone_address
from partition.features.worlds.zone import Zone
from partition.features.worlds.zones import ZoneRegistry
from partition.kernel.handlers import policies
from partition.kernel.handlers.effects import CallEffect, EmitEvent, Outcome, SendToEntity, WakeEntity
from partition.kernel.handlers.invocation import Invocation
from partition.messages.callers import Caller
from partition.messages.launches import Launch
from partition.messages.pending_requests import PendingRequest
from partition.messages.world_operations import EntityMessage, ZoneEvent

MAX_QUEUED_MESSAGES: Final = 16_384
"""Further messages are dropped, so that entities that keep answering each other cannot exhaust the memory."""

MAX_CHAIN: Final = 256
"""The allowance of a message that was not sent by the handler of another."""

MAX_HOPS: Final = 2
"""A message goes to the zone of its target's ghost, and on once more if the target has just left that
zone.
"""

MAX_EVENTS_PER_TICK: Final = 1_024
"""Per zone. Further events are dropped."""

_CHAINED: Final = frozenset({SendToEntity, Launch})
"""The effects that use up an allowance. `Launch` fires a projectile, whose hit is a message."""


class Messages:
    """Queues the messages between entities, which the ticks deliver."""

    def __init__(self, core: Core, zones: ZoneRegistry, ghosts: GhostExchange) -> None:
        self.queue: deque[EntityMessage] = deque()
        self.allowance = MAX_CHAIN
        """What a new message or projectile gets. It is lower while `_apply` applies a handler's effects."""
        self._zones = zones
        self._ghosts = ghosts
        self._dispatcher = core.dispatcher
        self._outcomes = core.outcomes
        self._router = core.router
        self._turn = core.turn
        core.router.handle(EntityMessage, self._enqueue)
        core.outcomes.handle(SendToEntity, self._send)
        core.outcomes.handle(EmitEvent, self._emit)
        core.outcomes.handle(WakeEntity, self._wake)

    def _send(self, effect: SendToEntity, caller: Caller, request: PendingRequest | None) -> None:
        self._enqueue(
            EntityMessage(
                zone=effect.zone,
                target=effect.target,
                method=effect.method,
                arguments=effect.arguments,
                caller=caller,
                allowance=self.allowance,
            )
        )

    def _enqueue(self, message: EntityMessage) -> None:
        if len(self.queue) < MAX_QUEUED_MESSAGES:
            self.queue.append(message)

    def deliver(self, message: EntityMessage, may_run: bool) -> None:
        """Run a message if its zone owns the target, or else pass it on to the zone that does.

        `may_run` is False if the handler is quarantined in this zone, or a reload has removed it.
        """
        if not message.target:
            if may_run:
                self._hit_wall(message)
            return
        zone = self._zones.loaded.get(message.zone)
        if zone is None:
            return
        entry = zone.entries.get(message.target)
        if entry is None:  # the target was removed, or has teleported away
            return
        owning_zone = entry.source  # only a ghost has one
        if owning_zone and message.hops < MAX_HOPS:
            onward = replace(message, zone=owning_zone, hops=message.hops + 1)
            self._router.send_volatile(zone_address(owning_zone), onward)
        elif entry.body and may_run:
            if message.zone not in self._zones.awake:
                self._zones.prepare(entry.body)  # without ticks, its index of positions is outdated
            self._run(message, entry.body)

    def _run(self, message: EntityMessage, body: int) -> None:
        """Run a message's handler on its target."""
        method = self._dispatcher.plugins.internals[message.method]
        invocation = Invocation(policies.ENTITY_MESSAGE, method, body, message.caller, message.arguments)
        as_call = Deferred(body, self._dispatcher, method, message.caller, message.arguments)
        outcome = self._outcomes.executor.execute(invocation, as_call)
        if outcome is None:
            return  # for example, the target is lent, and `as_call` runs when the loan ends
        if outcome.error and outcome.is_skipped:
            return  # it was blocked and could not wait, so the message is lost
        self._apply(message, outcome, body)

    def _hit_wall(self, message: EntityMessage) -> None:
        """Run `Projectile.on_hit_wall`. It has no target, so it runs in the partition of its zone."""
        zone = self._zones.get_if_local(message.zone)
        if zone is None:
            return
        method = self._dispatcher.plugins.internals[message.method]
        address = zone.region.address
        # The direct attempt is skipped if, for example, it breaks a tile that another group stores. The
        # second one turns the hit into a stored call, which can wait for that group.
        for function in (hit_wall, hit_wall_by_call):
            hit = Invocation(policies.WALL_HIT, replace(method, function=function), None, message.caller)
            hit.keywords = message.arguments
            hit.partition = partition_of(address)
            outcome = self._outcomes.executor.execute_now(hit)
            if not outcome.is_skipped:
                break
        self._apply(message, outcome, address)

    def _apply(self, message: EntityMessage, outcome: Outcome, body: int) -> None:
        """Apply the outcome of a message's handler, and report its error, for which no sender waits."""
        continues_chain = not _CHAINED.isdisjoint(map(type, outcome.effects))
        if continues_chain:
            self._share_allowance(message, outcome)
        self._outcomes.apply(outcome, message.caller)  # calls `_send`, which reads `self.allowance`
        self.allowance = MAX_CHAIN
        if outcome.error is not None:
            self._dispatcher.report_unheard(message.method, body, message.caller, outcome.error)

    def _share_allowance(self, message: EntityMessage, outcome: Outcome) -> None:
        """Set `allowance` for the messages that a handler has sent, or drop them all if they are too many."""
        other_effects: list[CallEffect] = [each for each in outcome.effects if type(each) not in _CHAINED]
        sent = len(outcome.effects) - len(other_effects)
        if sent > message.allowance:
            outcome.effects = other_effects
            self._dispatcher.report(
                f"{message.method}: its messages were dropped, because one `send` can lead to at most "
                f"{MAX_CHAIN} others, including projectiles; end the chain sooner, for example with a "
                "counter in its arguments"
            )
        else:
            self.allowance = (message.allowance - sent) // sent

    def _emit(self, effect: EmitEvent, caller: Caller, request: PendingRequest | None) -> None:
        """Queue an event for the players nearby, including those across the border."""
        zone = self._zones.loaded.get(effect.zone)
        if zone is None or len(zone.events) + len(zone.events_ahead) >= MAX_EVENTS_PER_TICK:
            return
        if effect.entity in zone.players:
            zone.own_events.setdefault(effect.entity, []).append(effect.data)
        event = ZoneEvent(effect.x, effect.y, effect.radius, effect.data, effect.entity)
        if self._has_teleported_out(effect, zone):
            zone.events_ahead.append((effect.place, event))
        elif zone.name in self._zones.awake:  # otherwise no player is near
            self._ghosts.share_event(zone, event)

    def _has_teleported_out(self, effect: EmitEvent, zone: Zone) -> bool:
        """Whether the handler has moved its entity to another zone before it emitted the event."""
        if effect.place != zone.region.place:
            return True
        if zone.region.holds(effect.x, effect.y):
            return False
        if self._dispatcher.level < FeatureLevel.SAFE_RULES:  # the handover could not carry the event
            return False
        entry = zone.entries.get(effect.entity)
        if entry is None:
            return True
        # A walker can be a step beyond the margin, until the next tick hands it over.
        return dist(entry.route.position(self._turn.world_time), (effect.x, effect.y)) > HANDOVER_MARGIN

    def _wake(self, effect: WakeEntity, caller: Caller, request: PendingRequest | None) -> None:
        """Make an entity's `think` due now."""
        indexed = self._zones.own_entry(effect.zone, effect.entity)
        if indexed is None:
            return
        zone, entry = indexed
        if "think" in entry.kind.hooks and entry.think_at > self._turn.world_time:
            zone.schedule_think(entry, self._turn.world_time)
