"""Free and reserved seats in rooms that limit their members.

Users can join as a party: the first one finds the room, and seats are reserved until the others arrive. The
party can therefore span partition groups, and an offline user delays the rest only briefly.
"""

from __future__ import annotations

from partition.declared.plugin_table import PLAIN, RoomKind
from partition.features.dispatcher import GroupOutcomes
from partition.features.rooms.pauses import Pauses
from partition.features.rooms.room import Room
from partition.features.rooms.room_registry import RoomRegistry
from partition.kernel.call_routing import CallRouter
from partition.kernel.handlers.effects import RoomAccess
from partition.kernel.turn import TurnBuilder
from partition.messages.operations import Join, Move, Report

SEAT_RESERVATION_S = 10.0


class Seats:
    """The seats in the rooms of a group."""

    def __init__(
        self,
        rooms: RoomRegistry,
        outcomes: GroupOutcomes,
        router: CallRouter,
        turn: TurnBuilder,
        pauses: Pauses,
    ) -> None:
        self._pauses = pauses
        self._rooms = rooms
        self._outcomes = outcomes
        self._router = router
        self._turn = turn
        outcomes.handle(RoomAccess, lambda effect, caller, request: self._change_access(effect))

    def _change_access(self, effect: RoomAccess) -> None:
        room = self._rooms.get(effect.room)
        if room is None:
            return
        before = room.is_listed, room.lock
        if effect.change in ("list", "unlist"):
            room.is_listed = effect.change == "list"
        elif effect.change == "lock":
            room.lock = "locked"
        elif effect.change == "unlock" or self._may_reopen(room):
            room.lock = "unlocked"
            room.former = []
        if (room.is_listed, room.lock) != before:
            self._rooms.write(room)
            self.report(room.name, room.search)

    def _may_reopen(self, room: Room) -> bool:
        """Whether a round's end unlocks a room. With `wait_s`, a newcomer would await a start in vain."""
        kind = self.kind_of(room)
        return room.lock != "locked" and kind is not None and kind.declared.wait_s is None

    def mark_started(self, room: Room, kind: RoomKind) -> None:
        """Record a start, which locks a room with `late=False`."""
        room.started = True
        if room.lock:
            room.former = []  # they have left a locked lobby, and have no part in this round
        if room.lock == "unlocked":
            room.lock = ""
        self._rooms.write(room)
        if not kind.declared.late:
            self.report(room.name, room.search)

    def kind_of(self, room: Room) -> RoomKind | None:
        """The kind of a room; None while its plugin is not attached."""
        return self._outcomes.plugins.rooms.get(room.kind) if room.kind else PLAIN

    def free(self, room: Room, kind: RoomKind) -> int:
        """Return how many more users a room would admit, or 0 if its kind has no limit."""
        declared = kind.declared
        if declared.max_members is None or room.closing or room.is_locked(declared.late):
            return 0
        return declared.max_members - self.taken(room)

    def taken(self, room: Room) -> int:
        """Return how many seats are unavailable to a new user."""
        return len(room.users) - len(self._displaceable(room)) + len(self.expected(room))

    def _displaceable(self, room: Room) -> list[int]:
        """Return the members whose seats newcomers can take, and without whom the room would start."""
        return [] if room.started or self._pauses.is_paused(room) else room.lost_users()

    def report(self, name: str, search: int, *, answered: bool = False) -> None:
        """Report a room's free seats to its search, if any. `answered`: this answers a join from there."""
        if not search:
            return
        kind_name = name.partition(":")[0]
        free = self._offered(name, search)
        self._router.send(
            search, Report(search=search, kind=kind_name, room=name, free=free, answered=int(answered))
        )

    def _offered(self, name: str, search: int) -> int:
        """Return how many users a search may send to a room."""
        room = self._rooms.get(name)
        if room is None or room.search != search or not room.is_listed or room.is_deserted():
            return 0
        kind = self.kind_of(room)
        if kind is None:
            return 0
        would_have_ended = not room.viewers and not kind.declared.kept_s
        if would_have_ended and room.transactions:  # it exists only for its unfinished work
            return 0
        return self.free(room, kind)

    # --- parties ---

    def expected(self, room: Room) -> list[int]:
        """Return the users with a reserved seat."""
        return [user for user, until in room.expected if until > self._turn.now]

    def needed(self, room: Room, join: Join, *, is_member: bool) -> int:
        """Return how many more seats a joining user and its party need."""
        has_seat = join.user in (self._holders(room) if is_member else self.expected(room))
        return (0 if has_seat else 1) + len(self.followers(room, join))

    def followers(self, room: Room, join: Join) -> list[tuple[int, int]]:
        """Return the other party members who have no seat yet, as (user, session)."""
        if not join.party:
            return []
        holders = self._holders(room)
        return [(user, session) for user, session in dict(join.party).items() if user not in holders]

    def _holders(self, room: Room) -> set[int]:
        """Return the users who are sure of their seat."""
        return set(room.users).difference(self._displaceable(room)).union(self.expected(room))

    def reserve_for_party(self, room: Room, kind: RoomKind, join: Join) -> float:
        """Reserve seats for a new member's party, and make the party join.

        Returns when the reservations expire, or 0 if nobody is to follow.
        """
        self.forget(room, join.user)
        party = self.followers(room, join)
        max_members = kind.declared.max_members
        if max_members is not None:
            party = party[: max(0, max_members - self.taken(room))]
        if not party:
            return 0.0
        until = self._turn.now + SEAT_RESERVATION_S
        if not room.is_locked(kind.declared.late):  # or a member could lead newcomers past the lock
            room.expected += [(user, until) for user, _ in party]
            self._rooms.write(room)
        for user, session in party:
            self._router.send(user, Move(user, room.name, True, join.fields, session=session))
        return until

    def forget(self, room: Room, user: int = 0) -> bool:
        """Drop a user's reservation and all expired ones. Return whether any were dropped."""
        now = self._turn.now
        remaining = [(other, until) for other, until in room.expected if other != user and until > now]
        if len(remaining) == len(room.expected):
            return False
        room.expected = remaining
        self._rooms.write(room)
        return True
