"""Arranges the entities and tiles of a test, in handlers like a game's own."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from connserver.errors import ClientError
from connserver.protocol.ids import format_oid, partition_of
from connserver.protocol.objects import copied
from connserver.protocol.records import replace
from connserver.world import Entity, TileMap
from connserver.world.entity import create_entity
from connserver.world.places import Point, checked_place
from partition.context.context import RunContext
from partition.declared.plugin_table import PluginTable
from partition.declared.world_table import WorldKind
from partition.features.worlds.records import Locator, locator_id
from partition.features.worlds.server_runs import world_method
from partition.kernel.handlers import policies
from partition.kernel.handlers.blocked import DataMissing, MustBorrow
from partition.kernel.handlers.direct_writes import field_values
from partition.kernel.handlers.effects import Outcome
from partition.kernel.handlers.invocation import Invocation
from partition.messages.callers import SYSTEM_CALLER
from partition.objects.tracking.storing import check_fields
from partition.testing.cluster import Cluster


def stored_id(cluster: Cluster, oid: int) -> int:
    """Return the ID under which an object is stored. Waits for an entity that is in a handover."""

    def locate() -> int | None:
        locator = cluster.groups[cluster.group_of(oid)].system_objects.get(locator_id(oid), Locator)
        if locator is None:
            return oid
        return locator.body if locator.body in cluster.store(locator.body) else None

    while locate() is None and cluster.wait(lambda: locate() is not None):
        pass  # it can leave again before the waiting action has its turn
    return locate() or oid


def spawn(
    cluster: Cluster, name: str, at: Point | str | None, map_name: str, instance: str, fields: dict[str, Any]
) -> str:
    """See `TestWorld.spawn`. The entity's home is partition 0."""
    _check_position(at)
    plugins = _plugins_at(cluster, 0)
    kinds = {entity.kind.name: entity for entity in plugins.entities.values()}
    if name not in kinds:
        raise ValueError(f"{name!r} is not a kind of entity; the plugins have: {', '.join(kinds) or 'none'}")
    kind = kinds[name]
    spawned = list[int]()
    world = plugins.worlds[kind.cls.DECLARATION.world.name]
    where = checked_place(world.declared, map_name or next(iter(world.declared.named_maps)), instance)

    def create(ctx: object) -> None:
        entity = create_entity(kind.cls, where, at, field_values(kind.kind, copied(fields)))
        check_fields(kind.kind, entity, fields)
        kind.kind.check_public_size(entity)
        spawned.append(entity.oid)

    with _raising(create) as handler:
        _run_in_world(cluster, world, "spawn", handler, 0)
    return format_oid(spawned[0])


def place(cluster: Cluster, oid: int, at: Point | str | None, map_name: str, instance: str) -> None:
    """See `TestWorld.place`."""
    _check_position(at)
    body = stored_id(cluster, oid)
    group = cluster.groups[cluster.group_of(body)]
    entity = group.store.live(body)
    if not isinstance(entity, Entity):
        raise KeyError(f"there is no entity {format_oid(oid)}; for an avatar, pass its player's WorldView")
    zone = group.worlds.zones.loaded.get(entity.zone)
    player = zone.players.get(entity.entity_id) if zone is not None else None
    caller = player.caller if player is not None and player.caller is not None else SYSTEM_CALLER
    with _raising(lambda ctx, me: me.teleport(at, map=map_name, instance=instance)) as handler:
        method = replace(
            group.plugins.internal_of(Entity._remove),
            name=f"{entity.DECLARATION.world.name}.place",
            function=handler,
            plugin=group.plugins.kinds.of_class(type(entity)).plugin,
        )
        _run(cluster, body, Invocation(policies.SETUP, method, body, caller))


def use_tile[T](
    cluster: Cluster, world_name: str, map_name: str, instance: str, use: Callable[[TileMap], T]
) -> T:
    """Run a function that reads or sets one tile, as a handler in the group that stores the tile."""
    worlds = cluster.plugins.worlds
    results = list[T]()
    if not world_name and len(worlds) == 1:
        (world_name,) = worlds
    world = worlds.get(world_name)
    if world is None:
        raise ValueError(
            f"pass the name of a world as `world`; the plugins have: {', '.join(worlds) or 'none'}"
        )
    where = checked_place(world.declared, map_name or next(iter(world.declared.named_maps)), instance)

    def run_near(oid: int) -> None:
        local = _plugins_at(cluster, oid).worlds[world.declared.name]

        def handle(ctx: RunContext) -> None:
            ctx.can_restart = True
            results.append(use(local.declared.tiles(where)))

        with _raising(handle) as handler:
            _run_in_world(cluster, local, "tile", handler, oid)

    try:
        run_near(0)
    except MustBorrow as needed:
        run_near(*needed.chunks)
    return results[-1]


def _plugins_at(cluster: Cluster, oid: int) -> PluginTable:
    """The plugins of an object's group. After a crash, its classes may not be those of the other groups."""
    return cluster.groups[cluster.group_of(oid)].plugins


def _run_in_world(
    cluster: Cluster, world: WorldKind, name: str, handler: Callable[..., None], near: int
) -> None:
    method = world_method(_plugins_at(cluster, near), world, name, handler)
    _run(cluster, near, Invocation(policies.SETUP, method, None, SYSTEM_CALLER, partition=partition_of(near)))


def _run(cluster: Cluster, oid: int, invocation: Invocation) -> None:
    """Run a handler of the test. Time stands still while it fetches the tiles that it reads."""
    group = cluster.groups[cluster.group_of(oid)]
    missing = set[int]()
    group.set_time(cluster.now)

    def attempt() -> Outcome:
        faults, cluster.faults = cluster.faults, None  # they are for the game's handlers
        try:
            return group.executor.execute_now(invocation)
        finally:
            cluster.faults = faults

    outcome = attempt()
    while isinstance(outcome.error, DataMissing) and outcome.error.oid not in missing:
        missing.add(outcome.error.oid)
        cluster.settle()
        outcome = attempt()
    cluster.write(oid, lambda _: outcome, invocation.caller)


def _check_position(at: object) -> None:
    if at is None or isinstance(at, str):
        return
    if not isinstance(at, tuple | list) or len(at) != 2:
        raise ValueError(f"`at` must be a point (x, y) or the name of a map object, not {at!r}")


@contextmanager
def _raising(function: Callable[..., None]) -> Iterator[Callable[..., None]]:
    """Wrap a handler so that its exception is raised in the test, instead of becoming an incident."""
    errors: list[Exception] = []

    def handler(*arguments: Any) -> None:
        try:
            function(*arguments)
        except Exception as error:
            errors.append(error)
            raise ClientError("refused", "rolled back") from error

    try:
        yield handler
    except ClientError as refusal:
        raise (errors[-1] if errors else refusal) from None
