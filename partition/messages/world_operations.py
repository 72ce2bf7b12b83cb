"""The operations that groups send each other for worlds. The rules of `operations` apply."""

from __future__ import annotations

from connserver.protocol.records import Record, Row, field
from partition.messages.callers import Caller
from partition.messages.launches import Launch
from partition.messages.operations import (
    Binding,
    CallMode,
    CallObject,
    Fields,
    Loan,
    Operation,
    Refusal,
    Return,
)
from partition.messages.pending_requests import PendingRequest
from partition.messages.reruns import ChunkName


class Controller(Record, omit_defaults=True):
    """The connected session that controls an avatar. `join` is the number of its join to the world."""

    session: int
    join: int
    binding: Binding
    name: str
    roles: frozenset[str]
    wants_tiles: bool = False
    tracked: tuple[int, ...] = ()


class TimerInTransit(Record, omit_defaults=True):
    """A timer that travels with its entity."""

    name: str
    method: str
    due: float
    arguments: Fields
    every_s: float = 0.0
    ancestry: int = 0
    is_paid: bool = False


class Stretch(Row, gc=False):
    """The part of a packed route that an entity has walked between two times."""

    route: bytes
    since: float
    until: float


class Handover(Operation, tag="entity.handover", kw_only=True):
    """An entity on its way from a zone to its home or, if `body` is set, from its home to `zone`.

    `kind`, `schema` and `data` are its image. Without `data`, it was removed; without `zone`, it is offline.
    `transients` is the packed map of its transient fields. `user` and `controller` are for avatars, and so
    is `tracked`, the positions that the player was last sent. `trail` is where it has walked on tiles that
    their group has yet to confirm. `events` are those that it has emitted in `zone`, after teleporting there,
    and `own_events` are the packed ones that its player has yet to be sent.
    """

    entity: int
    world: str
    epoch: int
    zone: str = ""
    body: int = 0
    kind: str = ""
    schema: int = 0
    data: bytes | None = None
    transients: bytes = b""
    transient_schema: int = 0
    timers: list[TimerInTransit] = field(default_factory=list)
    spawn_point: str = ""
    user: int = 0
    controller: Controller | None = None
    tracked: bytes = b""
    loan: Loan | None = None
    trail: list[Stretch] = field(default_factory=list)
    payment_stamp: int = 0
    events: list[ZoneEvent] = field(default_factory=list)
    own_events: list[bytes] = field(default_factory=list)


class CallEntity(Operation, tag="entity.call"):
    """A call on its way to an entity's home or, if `body` is set, from there to its zone.

    `epoch` is the entity's when the call was last forwarded. With `result`, the method is the `then` of a
    call that the entity has made. With `world`, it is a method that the avatar's client has called.
    With `kind`, it is part of a `Sweep`, and returns NOT_VISITED unless the entity exists and has that kind.
    If the sweep `is_unheard`, because it has no `then`, it awaits only the arrival.
    """

    call: CallObject
    body: int = 0
    epoch: int = 0
    result: Return | None = None
    world: str = ""
    question: PendingRequest | None = None
    kind: str = ""
    is_unheard: bool = False
    failures: int = 0
    """How many attempts in a row have failed."""

    @property
    def is_deferred(self) -> bool:
        """See `Operation`."""
        return self.call.mode is CallMode.SERVER


NOT_VISITED = Refusal("not_found", "the entity was removed, or has another kind", "cs.not_visited")


class SyncAvatar(Operation, tag="avatar.sync"):
    """Asks an avatar's home to bring it in line with the sessions of its user."""

    user: int
    world: str


class SetController(Operation, tag="avatar.controller"):
    """Tells a zone which session controls an avatar, if any."""

    body: int
    controller: Controller | None


class SetTracked(Operation, tag="avatar.track"):
    """Tells an avatar's home which entities its player tracks."""

    user: int
    world: str
    entities: tuple[int, ...]


class LocateEntities(Operation, tag="entity.locate"):
    """The group of the ID `by` asks for `entities`: their IDs and probable bodies. It is volatile."""

    by: int
    entities: list[tuple[int, int]]
    hops: int


class Sighting(Row, gc=False):
    """Where an entity is. `item` is packed for clients. One that is offline or removed has no `world`."""

    entity: int
    body: int
    world: str = ""
    item: bytes = b""


class Sightings(Operation, tag="entity.sightings"):
    """Answers `LocateEntities`. It is volatile."""

    to: int
    sightings: list[Sighting]


class ClearZone(Operation, tag="zone.clear"):
    """Deletes an instance. If that is for a `deleted_user`, one with another owner stays."""

    zone: str
    deleted_user: int = 0
    caller: Caller | None = None


class SetOwnership(Operation, tag="instance.ownership"):
    """Tells the home of the avatar `holder` whether an instance is deleted with its user.

    `owner` is that user, unless the instance is only named after the avatar. `former` is its previous owner.
    """

    holder: int
    zone: str
    is_held: bool = True
    owner: int = 0
    former: int = 0


class OwnerMissing(Operation, tag="instance.owner.missing"):
    """Answers a `SetOwnership` whose `owner` is no user."""

    zone: str
    owner: int
    former: int


class GhostRow(Row, gc=False):
    """What a neighboring zone learns about an entity; see `partition.features.worlds.entries`."""

    id: str
    epoch: int
    user: str
    kind: int
    route: bytes
    values: bytes


class ZoneEvent(Row, gc=False):
    """An event at a point, packed for clients. A `radius` of 0 reaches everyone who sees the point."""

    x: float
    y: float
    radius: float
    data: bytes
    entity: str


class Ghosts(Operation, tag="zone.ghosts", kw_only=True):
    """The changes near the border between the zone `source` and `zone`. It is volatile.

    `handed_over` lists entities with their new zones. `has_avatar` wakes the receiver.
    """

    zone: str
    source: str
    stream: int
    number: int
    row_format: int
    has_avatar: bool = False
    is_whole: bool = False
    rows: list[GhostRow] = field(default_factory=list)
    gone: list[str] = field(default_factory=list)
    handed_over: list[tuple[str, str]] = field(default_factory=list)
    events: list[ZoneEvent] = field(default_factory=list)


class GhostsWanted(Operation, tag="zone.ghosts.wanted"):
    """The zone `by` asks `zone` for all its ghosts. It is volatile."""

    zone: str
    by: str


class ChunksWanted(Operation, tag="chunks.wanted"):
    """Subscribes the group of the ID `by` to chunks, with the checksums of its replicas. It is volatile."""

    by: int
    checksums: list[tuple[int, int]]


class ChunkReplicas(Operation, tag="chunks.replicas"):
    """The ID, ground, changes and blockers of chunks, for the subscriber `to`. It is volatile.

    An answer to `ChunksWanted` says that these chunks, and the replicas `unchanged`, were current at the time
    `at`. A single change has the checksum of the version that it `replaces`, and `at` is when it applied.
    """

    to: int
    chunks: list[tuple[int, bytes, bytes, bytes]]
    at: float = 0.0
    unchanged: list[int] = field(default_factory=list)
    replaces: int | None = None


class SetBlockers(Operation, tag="chunk.blockers"):
    """Lists entities as covering a chunk's tiles since the time `at`, or with None removes them.

    An item without tiles removes only a listing of its name, because a newer one may have overtaken it.
    """

    chunk: int
    name: ChunkName
    blockers: list[tuple[int, tuple[str, list[int]] | None]]
    """Pairs of an entity's ID and its `connserver.world.maps.chunks.Blocker`."""
    at: float = 0.0


class StartFlight(Operation, tag="zone.flight"):
    """Starts a projectile in a zone. It is volatile. Its hit is a message with this `allowance`."""

    zone: str
    row_format: int
    launch: Launch
    caller: Caller
    allowance: int


class StateReplica(Record):
    """The image of a `GameState`, with empty `data` if it is missing. A later one has a higher `version`."""

    key: str = field(name="world")
    oid: int
    version: int
    schema: int
    data: bytes


class StateWanted(Operation, tag="world.state.wanted"):
    """Creates the `GameState` `oid` if it is missing, and sends it to the partitions `first` to `last`.

    `awaited` is the key of the replica if handlers wait for it, in which case there is always an answer.
    """

    oid: int
    first: int
    last: int
    awaited: str = ""


class ReplicateState(Operation, tag="world.state"):
    """A replica for the groups of the partitions `first` to `last`. `author` is a session, or 0."""

    replica: StateReplica
    first: int
    last: int
    author: int = 0


class EntityMessage(Operation, tag="entity.message"):
    """An `entity.send` to an entity that `zone` knows. It is volatile.

    `allowance` is how many further messages it may lead to. A projectile's hit of a wall has no `target`.
    """

    zone: str
    target: str
    method: str
    arguments: Fields
    caller: Caller
    allowance: int
    hops: int = 0
