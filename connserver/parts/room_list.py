"""`RoomList`: a public, paginated list of rooms.

One object holds the whole list. A page is cheap to read however long the list is: its rooms are selected from
maps of plain values, and only their entries of the large map `shown` are accessed.
"""

from __future__ import annotations

from itertools import islice
from typing import Any, Final, TypedDict

from connserver import ClientError, Context, Object, Plugin, Ref, Reply, Result, RoomObject
from connserver.parts import part
from connserver.parts.ordering import Stamps
from connserver.parts.part import Part
from connserver.plugin.values import outgoing_fields
from connserver.protocol.model import pack

MAX_ROOMS: Final = 10_000
MAX_LIST_BYTES: Final = 700_000
"""The total size of all entries in bytes, with which the list fits into an object (1 MiB)."""
MAX_ENTRY_BYTES: Final = 16_000
"""Larger entries are refused, because they would evict too many others."""
MAX_PAGE_ROOMS: Final = 100
PROBE_INTERVAL_S: Final = 60.0
PROBE_BATCH_SIZE: Final = 100
"""While clients read the list, it checks this many rooms per interval for whether they still exist."""


class ListedRooms(TypedDict):
    """A page of rooms, each with its name as `room` and the fields that it shows."""

    rooms: list[dict[str, Any]]
    next: int


class RoomList(Part):
    """A public, paginated room browser, for example of running matches to join or spectate.

    Example:

        plugin = Plugin("game", "1.0")
        running = RoomList(plugin, "matches", by="mode")

        @plugin.room("match", members=(1, 4))
        class Match(RoomObject):
            mode: str = "duel"

            def on_start(self, ctx: Context) -> None:
                running.show(ctx, self, mode=self.mode, players=len(ctx.room().members()))
                ctx.timer("end").set(self.finish, after_s=3)

            def finish(self, ctx: Context) -> None:
                ctx.room().close()

            def on_end(self, ctx: Context) -> None:
                running.hide(ctx, self)

    Clients call `matches.list` (`count`, `after`, `only`). It returns `rooms`, newest first, each with its
    name in `room` and the data passed to `show`. Its `next` is the `after` for the following page, or 0 on
    the last one. `only` filters on the field named by `by`, as in `only="duel"`.

    The list holds 10,000 rooms, or fewer if the data averages more than 70 bytes per room. When it is full, a
    new room replaces the oldest. `show` fails with more than 16,000 bytes of data. A room that ends
    without `hide` disappears some minutes later. The stored kinds are `NAME-rooms` and `NAME-stamp`.
    """

    @part.kind("rooms", undo="skip")
    class _Rooms(Object):
        """The maps have the same keys: the names of the rooms, oldest first."""

        IS_BOOKKEEPING = True

        last: int = 0  # the number of the newest room
        numbers: dict[str, int] = {}  # copied for each object
        values: dict[str, str] = {}  # of the field `by`
        shown: dict[str, dict[str, Any]] = {}
        chars: int = 0  # the total size of the entries
        by: str | None = None  # with which `values` and `chars` were computed
        probed: int = 0  # the number of the room that was probed last
        probed_at: float = 0.0

    def __init__(self, plugin: Plugin, name: str, *, by: str = "") -> None:
        self._by = by
        self._stamps = Stamps(plugin, name)
        super().__init__(plugin, name)

    def show(self, ctx: Context, room: RoomObject, **about: Any) -> None:
        """Add a room to the list, or replace its data. The private rooms of `Invitations` are ignored."""
        if ctx._is_private(room):
            return
        if (size := self._size(room.named, outgoing_fields(about, "an argument"))) > MAX_ENTRY_BYTES:
            raise ValueError(
                f"{self.name}.show: the data of {room.named} has {size} bytes, and the limit is "
                f"{MAX_ENTRY_BYTES}; list only what players choose a room by"
            )
        ctx.call(self._rooms(ctx), self._put, room=room.named, about=about, sent_at=ctx.now)

    def hide(self, ctx: Context, room: RoomObject) -> None:
        """Remove a room from the list. Does nothing if the room is not listed."""
        ctx.call(self._rooms(ctx), self._put, room=room.named, about=None, sent_at=ctx.now)

    @part.method("list")
    def _list(
        self, ctx: Context, me: Object, count: int = 20, after: int = 0, only: str | None = None
    ) -> Reply[ListedRooms]:
        count = min(max(1, count), MAX_PAGE_ROOMS)
        return ctx.call(self._rooms(ctx), self._read, count=count, after=after, only=only)

    @part.internal("put", create=True)
    def _put(
        self, ctx: Context, me: _Rooms, room: str, about: dict[str, Any] | None, sent_at: float = 0.0
    ) -> None:
        if not self._stamps.accept(ctx, sent_at, room):
            return
        self._reindex(me)
        if about is None:
            self._drop(me, room)
            return
        if room in me.numbers:
            me.chars -= self._size(room, me.shown[room])
        else:
            me.last += 1
            me.numbers[room] = me.last
        me.values[room] = str(about.get(self._by, ""))
        me.shown[room] = about
        me.chars += self._size(room, about)
        self._trim(me)

    @part.internal("read", create=True)
    def _read(self, ctx: Context, me: _Rooms, count: int, after: int, only: str | None) -> ListedRooms:
        self._reindex(me)
        if abs(ctx.now - me.probed_at) >= PROBE_INTERVAL_S and me.numbers:
            self._probe_next_rooms(ctx, me)
        numbers = me.numbers
        values = me.values
        page: list[str] = []
        next_page = 0
        for room, number in reversed(numbers.items()):
            if after and number >= after:
                continue  # it is on an earlier page
            if only is not None and values[room] != only:
                continue
            if len(page) == count:
                next_page = numbers[page[-1]]
                break
            page.append(room)
        return {"rooms": [{**me.shown[room], "room": room} for room in page], "next": next_page}

    def _probe_next_rooms(self, ctx: Context, rooms: _Rooms) -> None:
        classes = {declared.name: declared.cls for declared in self.plugin.rooms}
        remaining = (room for room, number in rooms.numbers.items() if number > rooms.probed)
        batch = list(islice(remaining, PROBE_BATCH_SIZE))
        rooms.probed = rooms.numbers[batch[-1]] if len(batch) == PROBE_BATCH_SIZE else 0
        rooms.probed_at = ctx.now
        for room in batch:
            if cls := classes.get(room.partition(":")[0]):
                ctx.call(
                    ctx.objects.named(cls, room),
                    self._probe,
                    then=self._on_room_probed,
                    room=room,
                    sent_at=ctx.now,
                )

    @part.internal("probe")
    def _probe(self, ctx: Context, me: Object) -> None:
        """The caller gets `not_found` if the room has ended, or is a private one in a stored list."""
        if ctx._is_private(me):
            raise ClientError("not_found", f"{me.named} is private")

    @part.internal("probed")
    def _on_room_probed(
        self, ctx: Context, me: _Rooms, result: Result, room: str, sent_at: float = 0.0
    ) -> None:
        if result.error == "not_found" and not self._stamps.is_overtaken(ctx, sent_at, room):
            self._drop(me, room)

    def _reindex(self, rooms: _Rooms) -> None:
        """Recompute what depends on `by`, if a reload has changed it."""
        if rooms.by != self._by:
            rooms.by = self._by
            rooms.values = {room: str(about.get(self._by, "")) for room, about in rooms.shown.items()}
            rooms.chars = sum(self._size(room, about) for room, about in rooms.shown.items())
            self._trim(rooms)

    def _trim(self, rooms: _Rooms) -> None:
        while rooms.numbers and (len(rooms.numbers) > MAX_ROOMS or rooms.chars > MAX_LIST_BYTES):
            self._drop(rooms, next(iter(rooms.numbers)))

    def _drop(self, rooms: _Rooms, room: str) -> None:
        if room in rooms.numbers:
            rooms.chars -= self._size(room, rooms.shown.pop(room))
            del rooms.numbers[room], rooms.values[room]

    def _size(self, room: str, about: dict[str, Any]) -> int:
        return len(pack({room: [room, room, about, str(about.get(self._by, ""))]}))

    def _rooms(self, ctx: Context) -> Ref[_Rooms]:
        return ctx.objects.named(self._Rooms, self.name)
