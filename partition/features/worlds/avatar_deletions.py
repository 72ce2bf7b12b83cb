"""Deletes the avatars of deleted users.

Home stores the deletion, and calls the avatar. Its `on_delete` and its removal are one transaction. If that
fails, the deletion is parked at home. If the hook refuses or is given up, the avatar is removed without it.

Invariant: while a deletion is stored, its user's erasure does not end, and nobody can take the avatar over.
"""

from __future__ import annotations

from math import inf
from typing import ClassVar, Final

from connserver.cluster.admin_api.objects import ParkedCall
from connserver.errors import ClientError
from connserver.protocol.ids import named_id, partition_of
from connserver.protocol.records import replace
from connserver.world.world import avatar_id
from partition.features.dispatcher import GroupOutcomes
from partition.features.worlds.records import AvatarDeletion, locator_id
from partition.kernel.call_routing import CallRouter
from partition.kernel.calls import Calls
from partition.kernel.crash_guard import CrashGuard
from partition.kernel.handlers.effects import DeleteAvatar
from partition.kernel.signals import Signal
from partition.kernel.system_objects import SystemObjects
from partition.kernel.waiting.discarded import reason_of_loss
from partition.kernel.waiting.work import Failure, Work
from partition.messages.callers import Caller
from partition.messages.operations import CallObject, Refusal, Return
from partition.objects.schema.kinds import USER

ERASURE_RETRY_S: Final = 60.0
"""Like its other hooks, an erasure repeats this one without waiting for new code."""


class AvatarDeletions:
    """The unfinished deletions of the avatars whose home is in this group."""

    def __init__(
        self, objects: SystemObjects, outcomes: GroupOutcomes, calls: Calls, router: CallRouter
    ) -> None:
        self.finished: Signal[[int]] = Signal()
        """The last avatar of this user is gone."""
        self._objects = objects
        self._outcomes = outcomes
        self._retries = outcomes.executor.retries
        self._router = router
        self._by_user: dict[int, dict[str, int]] = {}
        """The IDs of the records, by world."""
        outcomes.handle(DeleteAvatar, lambda effect, caller, request: self._begin(effect, caller))
        calls.other_result.connect(self._on_result)

    def load(self) -> None:
        """Continue after a failover. The calls are stored, so they need no resending."""
        for oid, record in self._objects.all(AvatarDeletion):
            self._by_user.setdefault(record.user, {})[record.world] = oid
            if record.error is not None:
                self._retries.restore(_ParkedDeletion(oid, self, record), self._failure(record, record.error))

    def worlds_of(self, user: int) -> list[str]:
        """Return the worlds in which a deleted user still has an avatar."""
        return list(self._by_user.get(user, ()))

    def make_way(self, world: str, user: int) -> None:
        """Remove the avatar of a former user with this ID. Raises ClientError until it is gone."""
        oid = self._by_user.get(user, {}).get(world)
        if oid is None:
            return
        if (parked := self._retries.entries.get(oid)) is not None:
            self._outcomes.executor.discard(parked, "a new user has the same name")
            self._router.deliver_local()
        if oid in self._objects:
            reason = "the avatar of a former user with this name is being deleted; try again later"
            raise ClientError("overloaded", reason, code="busy", retry_after_ms=250)

    def _begin(self, effect: DeleteAvatar, caller: Caller) -> None:
        user = named_id(USER, effect.name)
        records = self._by_user.setdefault(user, {})
        if effect.world not in records:
            records[effect.world] = self._objects.allocate(partition_of(user))
        elif records[effect.world] not in self._retries.entries:
            return  # the user was deleted twice, and the first call is still on its way
        record = AvatarDeletion(world=effect.world, user=user, name=effect.name, caller=caller)
        self.send(records[effect.world], record)

    def send(self, oid: int, record: AvatarDeletion) -> None:
        """Make an attempt."""
        self._retries.forget(oid)
        self._objects.put(oid, replace(record, error=None))
        call = CallObject(
            target=avatar_id(record.world, record.user),
            method=self._method(record),
            arguments={} if record.skips_hook else {"removes": True},
            caller=record.caller,
            continuation=oid,
        )
        self._router.send(call.target, call)

    def _method(self, record: AvatarDeletion) -> str:
        attribute = "_remove" if record.skips_hook else "on_delete"
        world = self._outcomes.plugins.worlds.get(record.world)
        if world is None:
            return f"{record.world}.avatar.{attribute}"  # the call fails until the world returns
        return f"{world.avatar.kind.plugin}.{world.avatar.kind.name}.{attribute}"

    def _on_result(self, result: Return) -> None:
        oid = result.continuation
        record = self._objects.get(oid, AvatarDeletion)
        if record is None:
            return
        avatar = avatar_id(record.world, record.user)
        exists = avatar in self._objects or locator_id(avatar) in self._objects
        if result.error is None or not exists:
            self._finish(oid, record)
        elif result.error.error == "refused" and not record.skips_hook:
            refusal = Refusal("refused", reason_of_loss(result.error))
            self._outcomes.executor.discarded.add(self._failure(record, refusal), refusal.reason, {})
            self.send(oid, replace(record, skips_hook=True))
        elif record.skips_hook and record.world not in self._outcomes.plugins.worlds:
            self._finish(oid, record)  # an operator has given up, and no code can remove it
        else:
            self._park(oid, record, result.error)

    def _park(self, oid: int, record: AvatarDeletion, error: Refusal) -> None:
        self._objects.put(oid, replace(record, error=error))
        work = _ParkedDeletion(oid, self, record)
        failure = self._failure(record, error)
        is_erasure = record.user in self._outcomes.executor.loans.withheld
        repeats = is_erasure and not work.needs_operator(failure)
        self._retries.add(work, failure, ERASURE_RETRY_S if repeats else inf)

    def _failure(self, record: AvatarDeletion, error: Refusal) -> Failure:
        # It has no user, whose name would outlast the erasure if this were discarded.
        return Failure(
            method=self._method(record),
            target=avatar_id(record.world, record.user),
            user=0,
            name="",
            error=error,
            count=1,
            is_parked=True,
        )

    def _finish(self, oid: int, record: AvatarDeletion) -> None:
        self._objects.delete(oid, AvatarDeletion.KIND)
        del self._by_user[record.user][record.world]
        if not self._by_user[record.user]:
            del self._by_user[record.user]
            self.finished.emit(record.user)


class _ParkedDeletion(Work):
    KIND: ClassVar[str] = "deletion"
    deletions: AvatarDeletions
    record: AvatarDeletion

    def resume(self, guard: CrashGuard, failures: int = 0) -> None:
        self.deletions.send(self.key, self.record)

    def abandon(self, error: Refusal) -> None:
        self.deletions.send(self.key, replace(self.record, skips_hook=True))

    def describe(self, row: ParkedCall) -> ParkedCall:
        return replace(row, user=self.record.name)
