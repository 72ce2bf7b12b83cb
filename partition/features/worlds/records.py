"""The system objects of worlds, and their IDs, which are derived so that no index of them is needed."""

from __future__ import annotations

from typing import ClassVar

from connserver.protocol.ids import partition_of
from partition.features.worlds.layout import zone_address
from partition.kernel.system_objects import StoredRecord, SystemObjects
from partition.messages.callers import Caller
from partition.messages.operations import Refusal
from partition.messages.world_operations import Controller
from partition.objects.record_ids import record_id

HANDOVER = "world.handover"
"""The cause of a handover's changes in the history."""


class Locator(StoredRecord):
    """At the home of an entity that is elsewhere: where it was last sent. `epoch` counts its handovers."""

    KIND: ClassVar[str] = "cs.entity.locator"

    entity: int
    zone: str
    body: int
    epoch: int
    spawn_point: str = ""


class StoredPlayer(StoredRecord):
    """Beside each avatar in a zone: the session that controls it, or else since when it has had none."""

    KIND: ClassVar[str] = "cs.entity.player"

    body: int
    user: int
    zone: str
    controller: Controller | None = None
    alone_since: float = 0.0


class Claim(StoredRecord):
    """At the home of an avatar: the session that joined last. `number` rises with each join but a rejoin."""

    KIND: ClassVar[str] = "cs.entity.claim"

    session: int
    number: int
    chunks: bool | None = None
    """That argument of the join. Libraries that omit it do not understand a world's `client_features`."""
    floors: bool = False
    """Whether the library understands maps with floors."""


class AvatarDeletion(StoredRecord):
    """At home: the avatar of the deleted user `name` has yet to be removed.

    With an `error`, the deletion is parked work.
    """

    KIND: ClassVar[str] = "cs.entity.deletion"

    world: str
    user: int
    name: str
    caller: Caller
    skips_hook: bool = False
    error: Refusal | None = None


class StoredTracking(StoredRecord):
    """At the home of an avatar that tracks any entities: their IDs."""

    KIND: ClassVar[str] = "cs.entity.tracking"

    entities: tuple[int, ...]


class Vacancy(StoredRecord):
    """A spawn point whose entity was removed at the time `since`."""

    KIND: ClassVar[str] = "cs.entity.vacancy"

    spawn_point: str
    since: float


class StoredInstance(StoredRecord):
    """An instance that may have entities or a state, and must be cleaned up.

    * `state`, `owner`: the ID of its `Instance` object, and the user that this names.
    * `holder`: the avatar at whose home an `Ownership` lists it.
    * `is_whole`: whether all its generated chunks are stored.
    * `used_until`: a Unix time after which it has had no player; 0 if that is unknown, or it cannot expire.
    """

    KIND: ClassVar[str] = "cs.entity.instance"

    zone: str
    created_at: float
    state: int = 0
    owner: int = 0
    holder: int = 0
    is_whole: bool = False
    used_until: float = 0.0


class Ownership(StoredRecord):
    """At the home of the avatar `holder`: an instance that its user owns, or that is named after it."""

    KIND: ClassVar[str] = "cs.entity.ownership"

    holder: int
    zone: str
    is_owner: bool = False


class PendingArrivals(StoredRecord):
    """A zone in which an entity with `on_arrive` may be walking."""

    KIND: ClassVar[str] = "cs.entity.arrivals"

    zone: str


def body_id(entity: int, near: int) -> int:
    """Return the ID of an entity's body in the partition of `near`."""
    return entity if partition_of(entity) == partition_of(near) else record_id("cs.entity", entity, near)


def locator_id(entity: int) -> int:
    """Return the ID of an entity's `Locator`."""
    return record_id(Locator.KIND, entity, entity)


def claim_id(avatar: int) -> int:
    """Return the ID of an avatar's `Claim`."""
    return record_id(Claim.KIND, avatar, avatar)


def tracking_id(world: str, user: int) -> int:
    """Return the ID of the `StoredTracking` of a user's avatar."""
    return record_id(StoredTracking.KIND, f"{world}:{user}", user)


def player_id(body: int) -> int:
    """Return the ID of an avatar's `StoredPlayer`."""
    return record_id(StoredPlayer.KIND, body, body)


def instance_id(zone: str) -> int:
    """Return the ID of an instance's `StoredInstance`."""
    return record_id(StoredInstance.KIND, zone, zone_address(zone))


def ownership_id(holder: int, zone: str) -> int:
    """Return the ID of an `Ownership`."""
    return record_id(Ownership.KIND, f"{holder}:{zone}", holder)


def ownerships(objects: SystemObjects, holder: int) -> list[tuple[int, Ownership]]:
    """Return the records of an avatar, with their IDs."""
    return [
        pair for pair in objects.in_partition(Ownership, partition_of(holder)) if pair[1].holder == holder
    ]
