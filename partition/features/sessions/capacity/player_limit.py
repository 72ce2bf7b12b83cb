"""Decides whether a login must wait for the limit on online players.

A user counts as online while they have a session, even a disconnected one, so a resume never needs a slot.
A player who leaves does not give their group a slot, because the earliest login may wait in another group.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import ClassVar, Final

from connserver.cluster.messages import OutputKind
from connserver.limits import STAFF_ROLE
from connserver.protocol.close_codes import CloseCode
from connserver.protocol.ids import object_id
from partition.features.core import Core
from partition.features.sessions.capacity.allocation import SILENT_S, Allocation, share_of
from partition.features.sessions.capacity.line import Line
from partition.features.sessions.session import Session
from partition.features.sessions.termination import SessionTerminator, close
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.system_objects import StoredRecord
from partition.messages.operations import Binding
from partition.messages.slot_operations import PassSlot, SlotGrant, SlotReport

PLAYER_LIMIT_LOCAL: Final = 0x8_0004
"""The local ID of the record, in the group's first partition. A split copies it."""

REPORT_S: Final = 0.5
RESEND_S: Final = 2.0
"""A report counts as lost after this time."""
PASS_S: Final = 30.0
"""How long a user has to take a slot that was passed on."""
TRANSIT_S: Final = 2.0
"""A slot that was passed on counts in its former group this long, as the new one may report later."""


class StoredPlayerLimit(StoredRecord):
    """The first group's record counts, and the others have copies."""

    KIND: ClassVar[str] = "cs.player_limit"

    limit: int


class PlayerLimit:
    """One group's slots and line. `limit` is for the whole game, and 0 means none."""

    def __init__(self, core: Core, terminator: SessionTerminator) -> None:
        self.limit = 0
        self.line = Line()
        self._allocation = Allocation()
        """Divides the free slots among the groups. Only the first group uses it."""
        self._core = core
        self._turn = core.turn
        self._oid = object_id(core.first_partition, PLAYER_LIMIT_LOCAL)
        self._slots = 0
        """How many more players this group may admit."""
        self._used_since_report = 0
        """The players admitted since the last report, of whom its grant does not know."""
        self._reported_at = -inf
        """The time of the last report, by which its grant also identifies it."""
        self._unanswered_since: float | None = None
        """When the first report since the last grant was sent, or None if there is none."""
        self._passes: dict[int, float] = {}
        """When each of these users was passed a slot."""
        self._passed_on_at: list[float] = []
        """When players of this group have passed their slots on; see TRANSIT_S."""
        core.router.handle(SlotReport, self._on_report)
        core.router.handle(SlotGrant, self._on_grant)
        core.router.handle(PassSlot, self._on_pass)
        terminator.kicked.connect(self._verify_again)

    @property
    def is_full(self) -> bool:
        """Whether the limit keeps players waiting. Only the first group knows."""
        return bool(self.limit) and self._allocation.was_full(self._turn.now)

    def load(self) -> None:
        """Read the stored limit."""
        if (stored := self._core.objects.get(self._oid, StoredPlayerLimit)) is not None:
            self.limit = stored.limit

    def change(self, limit: int) -> None:
        """Store another limit. Nobody is disconnected."""
        if limit == self.limit:
            return
        self.limit = limit
        self._slots = 0
        self._reported_at = -inf
        self._unanswered_since = None
        if limit:
            self._core.objects.put(self._oid, StoredPlayerLimit(limit))
        else:
            self._core.objects.delete(self._oid, StoredPlayerLimit.KIND)

    def announce(self) -> None:
        """In the first group, send an operator's limit to all groups now, ahead of their next grants."""
        for first in self._core.router.groups.firsts:
            self._core.router.send_volatile(object_id(first, 0), SlotGrant(self.limit, opens=not self.limit))

    # --- logins ---

    def admit(self, user: int, roles: frozenset[str], *, is_next: bool) -> bool:
        """Return whether a user may log in now, and take a slot if they need one.

        `is_next` means that the login has waited in the line, and that its turn has come.
        """
        if STAFF_ROLE not in roles and not self._has_slot(user):
            if self.line.waiters and not is_next:
                return False
            if self.limit and self._slots <= 0:
                return False
        if not self._core.sessions.is_player(user):
            self._slots = max(self._slots - 1, 0)
            self._used_since_report += 1
        if self.line.of_user(user):
            self._passes[user] = self._turn.now  # their other devices follow, wherever they are in the line
        else:
            self._passes.pop(user, None)
        self.line.forget(user)
        return True

    def _has_slot(self, user: int) -> bool:
        return user in self._passes or self._core.sessions.is_player(user)

    def next_login(self) -> Binding | None:
        """Return the login whose turn has come, if any."""
        if not self.line.waiters:
            return None
        for user in self._passes:
            if logins := self.line.of_user(user):
                return logins[0].binding
        first = self.line.waiters[0]
        if not self.limit or self._slots > 0 or self._has_slot(first.user):
            return first.binding
        return None

    def pass_on(self, ended: Session, user: int) -> None:
        """Give the slot of a player who has logged out to another user."""
        if not self.limit or self._core.sessions.is_player(ended.user):
            return
        self._core.router.send_volatile(user, PassSlot(user))
        # A player who keeps switching users must not hold many slots.
        if self._turn.now - ended.logged_in >= TRANSIT_S:
            self._passed_on_at.append(self._turn.now)

    def roles_changed(self, user: int) -> None:
        """Admit a waiting user who has become staff."""
        if self.line.of_user(user) and STAFF_ROLE in self._core.sessions.granted_roles.get(user, ()):
            self._passes[user] = self._turn.now

    def _on_pass(self, passed: PassSlot) -> None:
        self._passes[passed.user] = self._turn.now

    def _verify_again(self, user: int) -> None:
        """Make a kicked user's waiting clients reconnect, because their credentials may have been revoked."""
        for waiter in self.line.of_user(user):
            self.line.leave(waiter.binding, self._turn.now)
            close(self._turn, *waiter.binding, CloseCode.RECONNECT, "log in again")

    # --- reports and grants ---

    def next_due(self) -> float:
        """Return when `run` is needed. Without a line, reports share the worker's tick of each second."""
        due = self._allocation.next_due()
        if self.limit and self.line.waiters:
            due = min(due, self._next_report())
        return due

    def _next_report(self) -> float:
        if self._unanswered_since is None:
            return max(self._reported_at + REPORT_S, 0.0)
        return self._reported_at + RESEND_S

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Send the report and the grants that are due."""
        # A report is also due if the clock has been set back to before the last one.
        if self.limit and not self._reported_at <= self._turn.now < self._next_report():
            self._report()
        self._answer_reports()

    def _report(self) -> None:
        core = self._core
        now = self._turn.now
        self.line.expire(now)
        self._passes = {user: at for user, at in self._passes.items() if abs(now - at) < PASS_S}
        self._passed_on_at = [at for at in self._passed_on_at if abs(now - at) < TRANSIT_S]
        players = core.sessions.players + len(self._passes) + len(self._passed_on_at)
        if self._unanswered_since is None:
            self._unanswered_since = now
        elif abs(now - self._unanswered_since) >= SILENT_S:
            # An outage of the first group must not stop the logins of all others.
            self._slots = max(0, share_of(self.limit, core.router.groups, core.number) - players)
        self._reported_at = now
        self._used_since_report = 0
        report = SlotReport(
            group=core.number, sent_at=now, players=players, slots=self._slots, line=self.line.sample()
        )
        core.router.send_volatile(object_id(0, 0), report)

    def _on_report(self, report: SlotReport) -> None:
        if report.group < len(self._core.router.groups):  # otherwise it has just been split off
            self._allocation.receive(report, self._turn.now)
            self._answer_reports()

    def _answer_reports(self) -> None:
        router = self._core.router
        for group, grant in self._allocation.answer(self.limit, router.groups, self._turn.now).items():
            router.send_volatile(object_id(router.groups.firsts[group], 0), grant)

    def _on_grant(self, grant: SlotGrant) -> None:
        self.change(grant.limit)
        if grant.opens:
            self._core.hold.end()
        if grant.report != self._reported_at:
            return  # a later report has already told the first group that this one lacks these slots
        self._unanswered_since = None
        self._slots = max(0, grant.slots - self._used_since_report)
        if self._slots >= len(self.line.waiters):
            return  # all are about to get in
        for binding, place in self.line.updates(grant.places):
            self._turn.message(*binding, OutputKind.EVENT, {"msg": "login.waiting", "place": place})
            self._turn.end_if_large()
