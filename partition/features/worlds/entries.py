"""What a zone knows about one entity, whether its own or a ghost, and about one of its players.

Invariant: a handler sees a neighbor in its own zone exactly as it would see a ghost, so games cannot depend
on borders.
"""

from __future__ import annotations

from math import inf
from sys import maxsize
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from connserver.cluster.messages.inputs import InputFrame
from connserver.protocol.references import Ref
from connserver.protocol.routes import Route, forget_route
from connserver.world import Entity
from connserver.world.avatar import MAX_LAG_S
from partition.declared.world_table import EntityKind
from partition.features.worlds.crossings import Crossing
from partition.features.worlds.entity_copies import new_copy
from partition.messages.callers import Caller
from partition.messages.world_operations import Controller

if TYPE_CHECKING:
    from partition.features.worlds.ghosts import Link
    from partition.features.worlds.views.tile_stream import ClientTiles

MAX_OLDER_ROUTES: Final = 6
"""Enough for MAX_LAG_S at the highest rate of keys."""

NOWHERE: Final = -1 << 40
"""The cell of an entity that is not in the grid."""

NO_BOUNDS: Final = inf, inf, -inf, -inf


class Entry(Struct, eq=False, gc=False):
    """An entity in a zone's index. `id` is its ID as clients see it.

    Its *row* is all that others see of it: the packed list `[kind, route, *public fields]`.
    """

    id: str
    kind: EntityKind
    route: Route
    packed_id: bytes
    values: bytes = b""
    """The packed items of the row after the route."""
    row: bytes = b""
    item: bytes = b""
    """The packed ID and row, as an item of a frame's map."""
    user: str = ""
    epoch: int = 0
    body: int = 0
    """0 for a ghost or a projectile."""
    ref: Ref[Entity] | None = None
    """Its ID for copies. An own entry shares it with the live object from which it was last updated."""
    source: str = ""
    """The zone that owns a ghost."""
    expires: float = inf
    """When a ghost that was handed over disappears, unless its new zone reports it."""

    cell: int = NOWHERE
    bounds: tuple[float, float, float, float] = NO_BOUNDS
    """The rectangle in which it stays in its cell and zone."""
    check_at: float = 0.0
    """The earliest time at which it can leave `bounds`."""

    links: tuple[Link, ...] = ()
    """The neighboring zones that have it as a ghost."""
    shared_cell: int = NOWHERE
    """The cell for which `links` were chosen."""
    think_at: float = inf
    is_asleep: bool = False
    """Whether its AI update is due, but waits until a player can see it."""
    copy: Entity | None = None
    previous: tuple[Route, ...] = ()
    """The recent routes before this one, the newest first, for handlers that run behind the present."""
    crossings: tuple[Crossing, ...] = ()
    """The borders of areas whose handlers have yet to run, up to the end of the route `planned`."""
    planned: Route | None = None

    def set_row(self, route: Route, values: bytes) -> bool:
        """Set what others see, and return whether it has changed."""
        former = self.route
        data = route.data
        if data != former.data:
            forget_route(former)
            if route.start - former.start < MAX_LAG_S:
                self.previous = former, *self.previous[:MAX_OLDER_ROUTES]
            else:
                self.previous = (former,)
            self.route = route
        elif values == self.values and self.row:
            return False
        self.values = values
        self.copy = None
        row = self.row = self.kind.row_head + data + values
        self.item = self.packed_id + row
        return True

    def route_at(self, time: float) -> Route:
        """Return the route that applies at a recent time. Starts are rounded to milliseconds."""
        route = self.route
        for earlier in self.previous:
            if time + 0.001 >= route.start:
                break
            route = earlier
        return route

    def read_only_copy(self, place: str, time: float) -> Entity:
        """Return the entity as other entities see it. It is built from the row, so a ghost looks the same."""
        route = self.route if time >= self.route.start else self.route_at(time)
        if self.copy is not None and route is self.route:
            return self.copy
        if self.ref is None:
            self.ref = Ref(self.id)
        kind = self.kind
        copy = new_copy(kind.read_only_class, self.ref, place, route.data, self.user, self.row)
        # A handler could change a list or map of a shared copy for all later ones.
        if route is self.route and not kind.has_containers:
            self.copy = copy
        return copy


class Player(Struct, eq=False):
    """An avatar in its own zone, and the state of its client. Without a `controller`, the avatar lingers."""

    entry: Entry
    controller: Controller | None = None
    caller: Caller | None = None
    alone_since: float = 0.0
    own: bytes = b""
    """The packed list of its private fields."""
    tracked: bytes = b""
    """The packed map of the entities that it tracks, or empty."""
    ack: int = 0
    """The number of its last input that ran or was rejected."""
    waiting_move: tuple[InputFrame, bool] | None = None
    """Its last move if that could not run yet, and whether it is in JSON."""
    lost: tuple[int, int] | None = None
    """The first and last input that failed to arrive since its last move, until the client is told."""

    needs_shared_events: bool = False
    """Whether its handover could not carry its events, so that it gets those that its former zone shares."""

    needs_snapshot: bool = True
    slot: int = 0
    """The avatar's slot in the zone's `VisibleEntities`."""
    view: int = 0
    """The mask of the entities that were in view at the last tick."""
    backlog: int = 0
    """The mask of those whose current rows the client lacks."""
    urgent: int = 0
    """The part of the backlog that a `Crowd` sends first."""
    cursor: int = 0
    urgent_cursor: int = 0
    """The slots at which the round robins over `backlog` and `urgent` continue."""
    sent_own: bytes = b""
    sent_tracked: bytes = b""
    sent_ack: int = 0
    tiles: ClientTiles | None = None
    credit: int = maxsize
    """How many bytes the client may be sent now. Each tick caps it."""
    debt: int = 0
    """The bytes that it was sent and that have yet to be deducted from `credit`."""
