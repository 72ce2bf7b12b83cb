"""`RoomList`: running matches for everyone to see, in pages.

One object has all of them. Reading a page costs little, however many there are, because only the entries that
are used count: what decides which rooms are on a page is in maps of plain values.
"""

# Without `from __future__ import annotations`, as in `leaderboard`.

from typing import Any, Final

from connserver import Context, Object, Plugin, Ref, Reply, RoomObject
from connserver.parts.naming import called

MOST_ROOMS: Final = 10_000
MOST_CHARS: Final = 700_000
"""Length of the names and of what is said about the rooms, as text. So the list fits into an object (1
MiB)."""
SHOWN: Final = 100
"""Most rooms in a reply."""


class RoomList:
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
    name in `room` and the data passed to `show`. It also returns `next`, the value of `after` for the
    following page, or 0 on the last page. `only` filters on the field named by `by`, as in `only="duel"`.

    The list holds 10,000 rooms, or fewer if the data averages more than 70 characters per room. When it is
    full, a new room replaces the oldest. The stored kind is `NAME-rooms`.
    """

    def __init__(self, plugin: Plugin, name: str, *, by: str = "") -> None:
        @plugin.kind(f"{name}-rooms")
        class Rooms(Object):
            last: int = 0
            numbers: dict[str, int] = {}  # noqa: RUF012  # copied for each object
            values: dict[str, str] = {}  # noqa: RUF012  # of `by`
            shown: dict[str, dict[str, Any]] = {}  # noqa: RUF012
            chars: int = 0

        def everything(ctx: Context) -> Ref[Rooms]:
            return ctx.objects.named(Rooms, name)

        def drop(me: Rooms, room: str) -> None:
            if room in me.numbers:
                me.chars -= _chars(room, me.shown.pop(room))
                del me.numbers[room], me.values[room]

        @plugin.internal(create=True)
        @called(f"{name}.put")
        def put(ctx: Context, me: Rooms, room: str, about: dict[str, Any] | None) -> None:
            number = me.numbers.get(room, 0)
            if about is None:
                drop(me, room)
                return
            if not number:
                number = me.last = me.last + 1
            else:
                me.chars -= _chars(room, me.shown[room])
            me.numbers[room], me.values[room], me.shown[room] = number, str(about.get(by, "")), about
            me.chars += _chars(room, about)
            while len(me.numbers) > MOST_ROOMS or me.chars > MOST_CHARS:
                drop(me, next(iter(me.numbers)))

        @plugin.internal(create=True)
        @called(f"{name}.read")
        def read(ctx: Context, me: Rooms, count: int, after: int, only: str | None) -> dict[str, Any]:
            numbers, values, found = me.numbers, me.values, list[str]()
            for room, number in reversed(numbers.items()):
                if (after and number >= after) or only not in (None, values[room]):
                    continue
                if len(found) == count:
                    return {"rooms": rows(me, found), "next": numbers[found[-1]]}
                found.append(room)
            return {"rooms": rows(me, found), "next": 0}

        def rows(me: Rooms, rooms: list[str]) -> list[dict[str, Any]]:
            return [{**me.shown[room], "room": room} for room in rooms]

        @plugin.method(f"{name}.list")
        def list_rooms(
            ctx: Context, me: Object, count: int = 20, after: int = 0, only: str | None = None
        ) -> Reply:
            return ctx.call(everything(ctx), read, count=min(max(1, count), SHOWN), after=after, only=only)

        def tell(ctx: Context, room: RoomObject, about: dict[str, Any] | None) -> None:
            ctx.call(everything(ctx), put, room=room.named, about=about)

        self._tell = tell

    def show(self, ctx: Context, room: RoomObject, **about: Any) -> None:
        """Add a room to the list, or replace its data."""
        self._tell(ctx, room, about)

    def hide(self, ctx: Context, room: RoomObject) -> None:
        """Remove a room from the list. Does nothing if the room is not listed."""
        self._tell(ctx, room, None)


def _chars(room: str, about: dict[str, Any]) -> int:
    return 3 * len(room) + len(str(about))
