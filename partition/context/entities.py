"""The queries and effects of entities in a running callback; see `connserver.world.context`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final, cast

from msgspec import Struct

from connserver.errors import OR_BORROW, AdvisesAsking
from connserver.limits import TRACKED_ENTITIES
from connserver.plugin.context import Callback, Target
from connserver.plugin.values import outgoing_fields
from connserver.protocol.model import is_name
from connserver.protocol.objects import Object
from connserver.protocol.packing import reusable_packer
from connserver.protocol.references import Ref
from connserver.protocol.routes import to_units
from connserver.world import Avatar, Entity, Instance, Projectile
from connserver.world.entity import SERVER_FIELDS
from connserver.world.fields import visible_fields
from connserver.world.places import split_place
from partition.context.environment import Zones
from partition.context.objects import with_references
from partition.context.projectiles import new_launch, read_impact
from partition.declared.world_table import EntityKind
from partition.kernel.handlers.effects import (
    ClearInstance,
    ClearInstancesOf,
    DeleteAvatar,
    EmitEvent,
    SendToEntity,
    Track,
    WakeEntity,
)
from partition.objects.references import oid_of
from partition.objects.schema.kinds import Kind

if TYPE_CHECKING:
    from partition.context.context import RunContext


MAX_EVENT_BYTES: Final = 1_024

EXPIRY_TIMER: Final = "cs.expiry"

_NO_ID: Final = Ref[Any](0)

_pack = reusable_packer()


class RunEntities(Struct, gc=False):
    """Implements `EntityActions`."""

    _context: RunContext
    _zones: Zones
    _kinds: Mapping[type[Object], EntityKind]

    def neighbors[E: Entity](
        self, entity: Entity, kind: type[E] | tuple[type[E], ...], radius: float, limit: int | None = None
    ) -> list[E]:
        """See `Entity.neighbors`."""
        sight = entity.DECLARATION.world.sight
        if not 0 <= radius <= sight:
            raise ValueError(f"the radius must be from 0 to the world's `sight`, {sight:g}, not {radius!r}")
        self.require_own(entity, "query its surroundings")
        return cast("list[E]", self._zones.neighbors(entity, kind, radius, limit, self._context.world_time))

    def find(self, entity: Entity, target: Target) -> Entity | None:
        """Return a read-only copy of a target that the entity's zone knows."""
        self.require_own(entity, "query its surroundings")
        return self._zones.find(entity, _id_of(target), self._context.world_time)

    def create[E: Entity](self, kind: type[E], fields: Mapping[str, Any]) -> E:
        """Create an entity in the handler's partition."""
        context = self._context
        context.require_open()
        declared = self._kinds[kind]
        known_id = fields.get("entity_id")
        values = {"entity_id": _NO_ID, **with_references(fields)}
        entity = cast(E, context.transaction.create(declared.kind, values, known_id and known_id.oid))
        entity.entity_id = Ref(entity._oid)
        if declared.declared.size:
            self._set_footprint(entity, True)
        if declared.declared.lasts_s is not None:
            context.timer(EXPIRY_TIMER, entity).set(Entity._remove, after_s=declared.declared.lasts_s)
        if "on_spawn" in declared.hooks and not declared.is_avatar:
            context.call(entity, declared.hooks["on_spawn"].name)
        return entity

    def remove(self, entity: Entity) -> None:
        """See `Entity.remove`."""
        transaction = self._context.transaction
        if entity.oid in transaction.borrowed:
            transaction.delete_borrowed(entity.oid)
        else:
            self.require_own(entity, "be removed")
            transaction.delete(entity._oid)
        if entity.DECLARATION.size:
            self._set_footprint(entity, False)

    def _set_footprint(self, entity: Entity, is_present: bool) -> None:
        """Change an entity's tiles in this transaction if possible. Otherwise its zone reports them."""
        context = self._context
        world = entity.DECLARATION.world
        if context.can_restart and entity.map in world.named_maps:
            context.terrain(world.name, entity.place)
            assert context.participant is not None
            context.participant.set_footprint(entity, is_present)

    def emit(self, entity: Entity, event: str, radius: float, fields: Mapping[str, Any]) -> None:
        """See `Entity.emit`."""
        self.require_own(entity, "emit events")
        if not (isinstance(event, str) and is_name(event)):
            raise ValueError(
                f"{event!r} is not a valid event name: use ASCII letters, digits, '_', '.' and '-'"
            )
        sent = outgoing_fields(fields, f"the event {event}")
        x, y = entity.position
        key = str(entity.entity_id)
        data = _pack((event, key, to_units(x), to_units(y), sent))
        if len(data) > MAX_EVENT_BYTES:
            size = len(_pack(sent))  # only the game's fields count
            if size > MAX_EVENT_BYTES:
                raise ValueError(f"the event {event} has {size} bytes; at most {MAX_EVENT_BYTES} are allowed")
        self._context.add(EmitEvent(entity.zone, entity.place, key, x, y, radius, data))

    def send(self, entity: Entity, target: Target, method: Callback, arguments: Mapping[str, Any]) -> None:
        """See `Entity.send`."""
        context = self._context
        self.require_own(entity, "send messages")
        callee = context.plain_method(method)
        if callee.signature.takes_result:
            raise TypeError(f"{callee.name} has a parameter `result`: it can only be used as `then`")
        packed = context.checked_arguments(callee, None, arguments)
        context.add(SendToEntity(entity.zone, _id_of(target), callee.name, packed))

    def launch(
        self, entity: Entity, kind: type[Entity], toward: tuple[float, float], fields: Mapping[str, Any]
    ) -> None:
        """See `Entity.launch`."""
        self.require_own(entity, "launch projectiles")
        self._context.add(new_launch(entity, self._kinds.get(kind), toward, fields, self._context.world_time))

    def projectile(self, impact: bytes, zone: str, target: str) -> Projectile:
        """Return the projectile that a message about its hit describes."""
        return read_impact(impact, self._context.plugins.kinds, zone, target)

    def wake(self, entity: Entity) -> None:
        """See `Entity.wake`."""
        self.require_own(entity, "be woken")
        self._context.add(WakeEntity(entity.zone, str(entity.entity_id)))

    def track(self, avatar: Avatar, targets: Iterable[Target]) -> None:
        """See `Avatar.track`."""
        self.require_own(avatar, "track entities")
        if isinstance(targets, str | Object):
            raise TypeError("track takes a list that replaces the former one; write self.track([target])")
        entities = set(map(oid_of, targets)) - {avatar.oid}
        if len(entities) > TRACKED_ENTITIES:
            raise ValueError(
                f"an avatar can track at most {TRACKED_ENTITIES} entities, not {len(entities)}; pass fewer"
            )
        self._context.add(Track(avatar.user.oid, avatar.DECLARATION.world.name, tuple(sorted(entities))))

    def clear_instance(self, world: str, place: str) -> None:
        """See `World.clear_instance`."""
        self._context.add(ClearInstance(f"{world}:{place}"))

    def instance_of[N: Instance](self, entity: Entity, kind: type[N]) -> N | None:
        """See `Instance.of`."""
        context = self._context
        world = entity.DECLARATION.world.name
        self.require_own(entity, "reach the state of its instance")
        state = context.plugins.worlds[world].instance_at(entity.place)
        zone = f"{world}:{entity.place}"
        if state is None or not issubclass(state.cls, kind):
            return None
        if entity.zone != zone:
            raise TypeError(
                AdvisesAsking(
                    f"this {entity.DECLARATION.name} is offline or has yet to arrive, so "
                    f"{kind.__name__}.of cannot reach its instance; use ctx.call on "
                    f"ctx.objects.named({state.cls.__name__}, name); {OR_BORROW}"
                )
            )
        oid = state.id_of(zone)
        live = context.objects.get(oid)
        if not live:
            live = context.transaction.create(state.kind, {}, oid, entity.instance)
        return cast(N, live)

    def owned_instances(self, world: str, user: Target) -> list[tuple[type[Instance], str]]:
        """Return the class and name of each instance that a user owns."""
        zones = self._zones.instances_of(world, oid_of(user))
        declared = self._context.plugins.worlds[world]
        places = [zone.partition(":")[2] for zone, is_owner in zones.items() if is_owner]
        return [(state.cls, split_place(at)[1]) for at in places if (state := declared.instance_at(at))]

    def delete_avatar(self, world: str, name: str) -> None:
        """Run `on_delete` of a deleted user's avatar, and remove it."""
        self._context.add(DeleteAvatar(world, name))

    def delete_instances(self, world: str, user: Target, places: Iterable[str]) -> None:
        """Clear the instances of a deleted user."""
        named = tuple(places)
        if named or self._zones.instances_of(world, oid_of(user)):
            self._context.add(ClearInstancesOf(world, oid_of(user), named))

    def export_instance(self, state: Instance, *, for_player: bool) -> dict[str, Any]:
        """Return the state of an instance, and for an operator its entities and changed tiles."""
        kind = self._context.plugins.kinds.of_class(type(state))
        fields = exported_fields(state, kind, for_player=for_player)
        if for_player:  # which entities and tiles a client sees depends on where its avatar is
            return {"fields": fields}
        declared = state.DECLARATION
        contents = self._zones.export_contents(declared.world.name, declared.zone_named(state.named))
        return {"fields": fields, **contents}

    def export(self, entity: Entity, *, for_player: bool) -> dict[str, Any]:
        """Return an avatar's fields and position."""
        kind = self._context.plugins.kinds.of_class(type(entity))
        fields = exported_fields(entity, kind, for_player=for_player)
        return {"fields": fields, "map": entity.map, "position": entity.position}

    def avatar_of(self, world: str, user: Target) -> int:
        """Return the ID of a user's avatar if it has one, or 0."""
        return self._zones.avatar_of(world, oid_of(user))

    def require_own(self, entity: Entity, what: str) -> None:
        """Raise TypeError for a read-only copy or a borrowed entity, whose zone can be in another group."""
        context = self._context
        context.require_open()
        borrowed = context.transaction.borrowed
        is_copy = type(entity) not in self._kinds
        is_borrowed = borrowed and entity.oid in borrowed
        if is_copy or is_borrowed:
            raise TypeError(
                f"another entity cannot {what} here; run one of its methods with self.send or ctx.call"
            )


def exported_fields(live: Object, kind: Kind, *, for_player: bool) -> dict[str, Any]:
    """Return the game's fields except sensitive ones. A player gets only those that their client receives."""
    fields = kind.fields
    names = [name for name, field in fields.items() if not field.sensitive]
    if isinstance(live, Entity):
        names = [name for name in names if name not in SERVER_FIELDS]
        visible = {*visible_fields(type(live), public=True), *visible_fields(type(live), public=False)}
    else:
        visible = {name for name, field in fields.items() if field.shared is not None}
    return {name: getattr(live, name) for name in names if name in visible or not for_player}


def _id_of(target: Target) -> str:
    return target.entity_id if isinstance(target, Entity) else f"{oid_of(target):016x}"
