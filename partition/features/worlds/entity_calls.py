"""Delivers calls to entities that are not at home, exactly once.

A call goes home, which forwards it to the zone in the `Locator`. If the entity has left, the zone returns the
call. The handover was sent first on the same ordered stream, so home then forwards it again, or knows that
the entity is gone. No forwarding address has to expire.

Invariant: a call runs once, or fails because the entity was removed. A continuation follows its entity.
"""

from __future__ import annotations

from connserver.errors import ClientError
from connserver.protocol.ids import format_oid
from connserver.protocol.records import replace
from partition.features.core import Core
from partition.features.worlds.handlers import TickHandlers
from partition.features.worlds.records import Locator, locator_id
from partition.features.worlds.zones import ZoneRegistry
from partition.kernel.handlers import policies
from partition.kernel.handlers.effects import Outcome
from partition.kernel.handlers.invocation import Invocation
from partition.messages.operations import CallMode, CallObject, Return
from partition.messages.pending_requests import PendingRequest
from partition.messages.world_operations import NOT_VISITED, CallEntity


class EntityCalls:
    """Routes calls, results and clients' requests to the body of an entity, and runs them there."""

    def __init__(self, core: Core, zones: ZoneRegistry, handlers: TickHandlers) -> None:
        self._handlers = handlers
        self._zones = zones
        self._calls = core.calls
        self._dispatcher = core.dispatcher
        self._objects = core.objects
        self._outcomes = core.outcomes
        self._router = core.router
        self._store = core.dispatcher.store
        core.router.handle(CallEntity, self._on_call)
        core.calls.moving = self

    def id_of(self, body: int) -> int:
        """See `MovingObjects`."""
        entities = self._dispatcher.plugins.entities
        live = self._store.live(body) if entities else None
        return live.oid if live is not None and type(live) in entities else 0

    def is_away(self, oid: int) -> bool:
        """See `MovingObjects`."""
        return locator_id(oid) in self._store

    def addressed(self, call: CallObject, body: int = 0) -> CallEntity:
        """See `MovingObjects`."""
        return CallEntity(replace(call, failures=0) if call.failures else call, body, failures=call.failures)

    def send_then(self, then: CallObject, result: Return, question: PendingRequest | None) -> None:
        """See `MovingObjects`."""
        self._router.send(then.target, CallEntity(then, result=result, question=question))

    def unavailable(self, body: int) -> ClientError | None:
        """See `MovingObjects`."""
        if not self._dispatcher.plugins.worlds or not (reason := self._zones.missing_map(body)):
            return None
        return ClientError("unknown_method", f"{reason}; the timer waits until that map returns")

    def _on_call(self, routed: CallEntity) -> None:
        entity = routed.call.target
        body = routed.body or entity
        if routed.world:  # a client's request, which must not overtake the areas that its avatar has entered
            avatar = self._zones.read(body)
            if avatar is not None and (indexed := self._zones.own_entry(avatar.zone, avatar.entity_id)):
                self._handlers.cross_areas(*indexed, in_request=True)
        if body in self._store:
            self._run(routed, body)
            return
        if routed.body:  # the entity has left this zone, so the call returns home
            self._router.send(entity, replace(routed, body=0))
            return
        locator = self._objects.get(locator_id(entity), Locator)
        if locator is not None and locator.epoch != routed.epoch:
            self._router.send(locator.body, replace(routed, body=locator.body, epoch=locator.epoch))
            return
        if locator is not None:  # that zone has returned the call, but not the entity
            self._dispatcher.report(
                f"entity {format_oid(entity)} is missing from zone {locator.zone}, to which it was "
                "handed over; this happens when `cs-cluster recover` has rolled back only some groups"
            )
            self._objects.delete(locator_id(entity), Locator.KIND)
        self._run(routed, entity)  # it fails with `not_found`, which reaches the caller

    def _run(self, routed: CallEntity, body: int) -> None:
        call = routed.call
        if routed.result is not None:
            self._calls.resume(body, call, routed.result, routed.question)
            return
        if routed.world:
            self._run_request(routed, body)
            return
        if routed.kind:  # a sweep calls all entities that are away, because home does not know their kinds
            image = self._store.image(body)
            if image is None or image.kind != routed.kind:
                self._router.send(call.continuation, Return(call.continuation, None, NOT_VISITED))
                return
        if routed.is_unheard:  # a sweep without a `then` waits only for the arrival
            self._router.send(call.continuation, Return(call.continuation, None))
            call = replace(call, continuation=0).in_mode(CallMode.OPTIONAL)
        self._calls.run(call, body, self._router.quarantined, routed.failures)

    def _run_request(self, routed: CallEntity, body: int) -> None:
        call = routed.call
        world = self._dispatcher.plugins.worlds.get(routed.world)
        method = world.methods.get(call.method) if world is not None else None
        if method is None:
            error = ClientError("unknown_method", f"{routed.world} has no method {call.method}")
            self._outcomes.apply(Outcome(error=error), call.caller, routed.question)
            return
        policy = policies.FAST_AVATAR_METHOD if method.fast else policies.AVATAR_METHOD
        invocation = Invocation(
            policy, method, body, call.caller, call.arguments, error=self._router.quarantined
        )
        self._outcomes.run(invocation, routed, routed.question)
