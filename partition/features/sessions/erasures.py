"""Erases users: their sessions, their user object, what plugins store about them, and their history.

An erasure is a system object in the user's partition, so the next primary continues it after a crash. It
passes through three phases:

1. `rooms`: the user's sessions end, and each group in turn removes the user's events from its rooms. The
   visit follows the sessions' departures in the same stream, so what rooms do in `on_leave`, such as
   submitting a score, has started before the next phase cleans up. It also cancels the user's jobs, and
   waits for failed work that the user has caused. Discarding that could cost another player a payment, and
   running it after the cleanup could store personal data again.
2. `objects`: the user object is deleted and the `on_delete` handlers run. A handler that fails is retried.
   Both wait for a current loan, ahead of other transactions. The user is not lent again from phase 1 on.
   The phase ends when the user's avatars are gone too; see `avatar_deletions`.
3. `history`: the archive removes the user from the history, once the calls of phase 2 have ended.

Invariant: the user cannot log in before phase 2 has ended, so a retried handler never deletes new data.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import ClassVar, Final

from connserver.cluster.admin_api import players
from connserver.cluster.messages import Image
from connserver.cluster.states import ErasurePhaseName
from connserver.errors import ClientError, PluginLoadError
from connserver.protocol.ids import PARTITIONS, format_oid, named_id, object_id, partition_of
from connserver.protocol.records import field, replace
from connserver.util.backoff import Backoff
from partition.features.administration.objects import delete_object
from partition.features.background.jobs import Jobs
from partition.features.dispatcher import GroupOutcomes
from partition.features.host import Host
from partition.features.http.answers import HttpAnswers
from partition.features.ledger.blanking import Blanking
from partition.features.ledger.recording import OPERATOR, Recording
from partition.features.rooms.room_registry import RoomRegistry
from partition.features.sessions.auth.roles import UserRoles
from partition.features.sessions.deletion_handlers import about_deleted_user, reads_last_fields
from partition.features.sessions.presence import NO_GUARD
from partition.features.sessions.termination import SessionTerminator
from partition.features.worlds.avatar_deletions import AvatarDeletions
from partition.kernel.call_routing import CallRouter
from partition.kernel.crash_guard import CrashGuard, guarded
from partition.kernel.handlers import policies
from partition.kernel.handlers.causes import new_action
from partition.kernel.handlers.effects import Erase
from partition.kernel.suspects import key_of
from partition.kernel.system_objects import StoredRecord, SystemObjects
from partition.kernel.waiting.work import Work
from partition.messages.callers import SYSTEM_CALLER, Caller, operator
from partition.messages.operations import EraseEvents, EraseUser, EventsErased
from partition.objects.erased_user import ErasedUser
from partition.objects.exact_form import PACK_ERRORS
from partition.objects.schema.conversion import image_in_schema
from partition.objects.schema.kinds import USER
from partition.objects.transaction import Blocked

CAUSE: Final = "user.erase"
"""What the history shows as the cause of the deletion."""
RETRY_S: Final = Backoff(1.0, 60.0)
SETTLE_S: Final = 2.0
"""The purge waits this long, for `on_delete` handlers that continue with a timer."""
BATCH: Final = 100
"""The number of users that one pass over the history purges."""


class Erasure(StoredRecord):
    """An unfinished erasure. `handlers`: the `on_delete` handlers that have yet to succeed.

    `paused_at`: the ID at which phase 1 continues, while it waits for failed work.
    `last`: the deleted user object, while one of the `handlers` takes it.
    """

    KIND: ClassVar[str] = "cs.erasure"

    name: str
    action: bytes
    operator: str = ""
    phase: ErasurePhaseName = "rooms"
    handlers: list[str] = field(default_factory=list)
    paused_at: int | None = None
    last: Image | None = None


class _Continue(Work):
    run: Callable[[CrashGuard], None]

    def resume(self, guard: CrashGuard, failures: int = 0) -> None:
        self.run(guard)


class Erasures:
    """The erasures of this group's users."""

    def __init__(
        self,
        objects: SystemObjects,
        outcomes: GroupOutcomes,
        router: CallRouter,
        rooms: RoomRegistry,
        terminator: SessionTerminator,
        roles: UserRoles,
        http_answers: HttpAnswers,
        jobs: Jobs,
        avatars: AvatarDeletions,
        host: Host,
        recording: Recording,
        blanking: Blanking,
    ) -> None:
        self.purge = host.purge
        self._on_erased = host.on_user_erased
        self._jobs = jobs
        self._avatars = avatars
        self._recording = recording
        self._blanking = blanking
        self._objects = objects
        self._outcomes = outcomes
        self._router = router
        self._rooms = rooms
        self._terminator = terminator
        self._roles = roles
        self._http_answers = http_answers
        self._records: dict[int, Erasure] = {}
        self._locked_out = outcomes.executor.loans.withheld
        """The users who can neither log in nor be borrowed, with their erasures."""
        self._due: dict[int, float] = {}
        """When to continue each erasure that is not waiting for another group, a loan or the archive."""
        self._attempts: Counter[int] = Counter()
        self._problems: dict[int, str] = {}
        self._awaiting_avatars: dict[int, int] = {}
        """By user, the erasures whose phase 2 waits for nothing else."""
        self._is_purging = False
        avatars.finished.connect(self._on_avatars_deleted)
        outcomes.handle(Erase, lambda effect, caller, request: self._request(effect))
        router.handle(EraseUser, lambda operation: self.begin(operation.name, source=operation.source))
        router.handle(EraseEvents, self._on_erase_events)
        router.handle(EventsErased, self._on_events_erased)

    def load(self) -> None:
        """Continue after a failover. The messages of phase 1 are in the outbox, so they need no resending."""
        for oid, record in self._objects.all(Erasure):
            self._track(oid, record)
            if record.phase != "rooms" or record.paused_at is not None:
                self._due[oid] = 0.0
        self.plugins_changed()

    def plugins_changed(self) -> None:
        """Rewrite the deleted users after a rollback, because their schema number may be used again."""
        kind = self._outcomes.plugins.kind_of_user()
        for oid, record in list(self._records.items()):
            if record.last is not None and record.last.schema > kind.schema:
                with suppress(PluginLoadError, *PACK_ERRORS):  # its handlers fail with the reason
                    self._store(oid, replace(record, last=image_in_schema(kind, record.last)))

    def is_erasing(self, user: int) -> bool:
        """Whether a user's objects have yet to be erased."""
        return user in self._locked_out

    def refusal(self, name: str) -> ClientError | None:
        """The error for a login of a user who is being erased."""
        if not self._locked_out or named_id(USER, name) not in self._locked_out:
            return None
        return ClientError("unauthorized", f"{name} is being deleted", code="erasing", retry_after_ms=1000)

    def describe(self, name: str) -> list[players.Erasure]:
        """The unfinished erasures of a user, or of all users, for an operator."""
        return [
            players.Erasure(user=record.name, phase=record.phase, problem=self._problems.get(oid, ""))
            for oid, record in self._records.items()
            if name in ("", record.name)
        ]

    # --- phase 1: sessions and rooms ---

    def _request(self, effect: Erase) -> None:
        self._router.send(named_id(USER, effect.name), EraseUser(effect.name, effect.handler))

    def begin(self, name: str, by: str = "", *, source: str = OPERATOR) -> None:
        """Begin to erase a user of this group, unless that has begun.

        `by` is the name of an operator, and `source` what the ledger shows.
        """
        user = named_id(USER, name)
        dispatcher = self._outcomes.dispatcher
        if user in self._locked_out:
            return
        oid = self._objects.allocate(partition_of(user))
        action = new_action(self._outcomes.now, dispatcher.random).to_bytes(16, "big")
        self._store(oid, Erasure(name, action, by))
        self._recording.erasure(user, source)
        self._terminator.kick(user, deletes_guest=False)
        self._router.send(0, EraseEvents(oid, name, 0))

    def _on_erase_events(self, operation: EraseEvents) -> None:
        user = ErasedUser(operation.record, named_id(USER, operation.name), operation.name, b"")
        if failing := self._failing_method(user.user):
            self._router.send(operation.record, EventsErased(operation.record, operation.first, failing))
            return
        next_event = self._rooms.erase_events(user, operation.first)
        next_payment = self._blanking.blank_mentions(user, operation.first)
        next_room = self._rooms.erase_admissions(user.user, operation.first)
        following = min(filter(None, (next_event, next_payment, next_room)), default=None)
        if following is None:  # this group is done, so the next one follows
            self._jobs.erase(user.user)
            self._outcomes.executor.discarded.erase(user.user)
            _, last = self._router.groups.partitions(self._router.groups.of(operation.first))
            following = object_id(last + 1, 0) if last + 1 < PARTITIONS else None
        self._router.send(operation.record, EventsErased(operation.record, following))

    def _failing_method(self, user: int) -> str:
        """Return a method whose failed work the erasure must wait for, or "". Discards hopeless work."""
        executor = self._outcomes.executor
        for entry in executor.retries.of_user(user):
            # The user cannot be borrowed any more, so work that needs it could never succeed.
            needs_user = user in (entry.failure.target, *entry.failure.borrowed)
            if not needs_user:
                return entry.failure.method
            executor.discard(entry, "its user is being erased")
        return ""

    def _on_events_erased(self, result: EventsErased) -> None:
        record = self._records[result.record]
        if result.failing:
            self._store(result.record, replace(record, paused_at=result.following))
            remedy = "fix the plugin and reload it, or see `cs-cluster parked list`"
            self._postpone(result.record, f"{result.failing} has failed for this user; {remedy}")
            return
        self._problems.pop(result.record, None)
        if result.following is not None:
            # Later, so that requests run between the pages of a group's events.
            self._router.send_after_commit(
                result.following, EraseEvents(result.record, record.name, result.following)
            )
            return
        handlers = [method.name for method in self._outcomes.plugins.deletions]
        self._store(result.record, replace(record, phase="objects", handlers=handlers))
        self._due[result.record] = 0.0
        if not self._router.without_hooks:  # else a handler has crashed workers, and needs the crash guard
            self._erase_objects(result.record, NO_GUARD)

    # --- phase 2: objects ---

    def next_due(self) -> float:
        """When `run` is needed."""
        if not self._due:
            return inf
        return min((due for oid, due in self._due.items() if not self._awaits_purge(oid)), default=inf)

    def _awaits_purge(self, oid: int) -> bool:
        return self._is_purging and self._records[oid].phase == "history"

    def run(self, guard: CrashGuard, has_time_left: Callable[[], bool]) -> None:
        """Continue the erasures that are due."""
        now = self._outcomes.now
        ready = [oid for oid, due in self._due.items() if due <= now and not self._awaits_purge(oid)]
        self._start_purge([oid for oid in ready if self._records[oid].phase == "history"][:BATCH])
        for oid in ready:
            if oid not in self._due or not has_time_left():
                continue
            if (record := self._records[oid]).paused_at is not None:
                del self._due[oid]
                self._store(oid, replace(record, paused_at=None))
                self._router.send_later(record.paused_at, EraseEvents(oid, record.name, record.paused_at))
            elif record.phase == "objects":
                self._erase_objects(oid, guard)

    def _erase_objects(self, oid: int, guard: CrashGuard) -> None:
        record = self._records[oid]
        cause = operator(record.operator) if record.operator else SYSTEM_CALLER
        caller = replace(cause, action=record.action)
        user = named_id(USER, record.name)
        again = _Continue((Erasure, oid), partial(self._erase_objects, oid))
        if self._outcomes.executor.wait_if_lent(user, again):
            self._await_loan(oid, user)
            return
        store = self._outcomes.dispatcher.store
        if user in store and not store.is_damaged(user):
            record = replace(record, last=store.image(user))
        error = self._delete_user_object(record.name, caller)
        if error is not None:
            self._postpone(oid, f"the user object cannot be deleted: {error.reason}")
            return
        self._jobs.erase(named_id(USER, record.name))  # those that have been started since phase 1
        self._blanking.blank_user(user)
        self._http_answers.erase(self._erased_user(oid))
        remaining, lent = self._run_handlers(record, replace(caller, depth=1), guard, again)
        if remaining:
            readers = filter(reads_last_fields, self._outcomes.plugins.deletions)
            needs_last = any(method.name in remaining for method in readers)
            last = record.last if needs_last else None  # personal data is kept no longer than necessary
            self._store(oid, replace(record, handlers=remaining, last=last))
            if lent:
                self._await_loan(oid, lent)
            else:
                self._postpone(oid, f"{', '.join(remaining)} failed; fix the plugin and reload it")
            return
        if worlds := self._avatars.worlds_of(user):
            self._store(oid, replace(record, handlers=[], last=None))
            self._awaiting_avatars[user] = oid
            self._due.pop(oid, None)
            self._problems[oid] = (
                f"on_delete of the avatar in {', '.join(worlds)} has not succeeded yet; "
                "see `cs-cluster parked list`"
            )
            return
        self._outcomes.executor.discarded.erase(user)  # what the deletions have discarded since phase 1
        self._on_erased(record.name)
        self._blanking.end_erasure(user)
        if self.purge is None:
            self._finish(oid)
        else:
            self._store(oid, replace(record, phase="history", handlers=[], last=None))
            self._problems.pop(oid, None)
            self._attempts.pop(oid, None)
            self._due[oid] = self._outcomes.now + SETTLE_S

    def _on_avatars_deleted(self, user: int) -> None:
        if (oid := self._awaiting_avatars.pop(user, None)) is not None:
            self._erase_objects(oid, NO_GUARD)

    def _await_loan(self, oid: int, lent: int) -> None:
        self._due.pop(oid, None)
        self._problems[oid] = f"a transaction has borrowed object {format_oid(lent)}; see `cs-cluster status`"

    def _delete_user_object(self, name: str, caller: Caller) -> ClientError | None:
        user = named_id(USER, name)
        dispatcher = self._outcomes.dispatcher
        self._roles.forget(user)
        if user not in dispatcher.store:
            return None
        outcome = delete_object(dispatcher, user, caller, CAUSE)
        dispatcher.store.deleted_users.clear()  # `_run_handlers` tells the plugins, and can retry
        self._outcomes.apply(outcome, caller)
        return outcome.error

    def _run_handlers(
        self, record: Erasure, caller: Caller, guard: CrashGuard, again: Work
    ) -> tuple[list[str], int]:
        """Run the remaining `on_delete` handlers.

        Returns the names of those that must run again, and a lent object that one of them needs, or 0.
        """
        failed = []
        lent = 0
        for method in self._outcomes.plugins.deletions:
            if method.name not in record.handlers:
                continue
            user = format_oid(named_id(USER, record.name))
            key = key_of("on_delete", user, method.name, method.plugin, method.version)
            if lent:  # the erasure waits in only one place
                failed.append(method.name)
                continue
            invocation = about_deleted_user(
                policies.ERASURE, method, record.name, caller, record.last, temporary=False
            )
            invocation.error = guarded(guard, key, method.name, method.plugin, method.version)
            outcome = self._outcomes.run(invocation, again)
            if guard is not NO_GUARD:
                self._router.deliver_local()  # while the crash guard still has its key
            if outcome is None or outcome.failed:
                failed.append(method.name)
                lent = invocation.error.oid if isinstance(invocation.error, Blocked) else 0
        return failed, lent

    # --- phase 3: the history ---

    def _start_purge(self, oids: list[int]) -> None:
        if self.purge is None:  # the history was switched off, which deletes all of it
            for oid in oids:
                self._finish(oid)
        elif oids:
            self._is_purging = True
            self.purge([self._erased_user(oid) for oid in oids])

    def _erased_user(self, oid: int) -> ErasedUser:
        record = self._records[oid]
        return ErasedUser(oid, named_id(USER, record.name), record.name, record.action)

    def purged(self, users: Sequence[ErasedUser], done: Collection[int], problem: str) -> None:
        """A purge has ended. The erasures whose `record` is not in `done` are retried."""
        self._is_purging = False
        for user in users:
            if user.record in done:
                self._finish(user.record)
            else:
                self._postpone(user.record, problem)

    # --- records ---

    def _postpone(self, oid: int, problem: str) -> None:
        self._attempts[oid] += 1
        self._problems[oid] = problem
        self._due[oid] = self._outcomes.now + RETRY_S.delay(self._attempts[oid])

    def _store(self, oid: int, record: Erasure) -> None:
        self._objects.put(oid, record)
        self._track(oid, record)

    def _track(self, oid: int, record: Erasure) -> None:
        self._records[oid] = record
        user = named_id(USER, record.name)
        if record.phase != "history":
            self._locked_out[user] = oid
        elif self._locked_out.get(user) == oid:
            del self._locked_out[user]

    def _finish(self, oid: int) -> None:
        user = named_id(USER, self._records.pop(oid).name)
        if self._locked_out.get(user) == oid:
            del self._locked_out[user]
        for state in (self._due, self._attempts, self._problems):
            state.pop(oid, None)
        self._objects.delete(oid, Erasure.KIND)
