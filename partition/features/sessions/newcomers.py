"""Records which users have no progress, so that `Accounts` can expire them, or leave them at a sign-in.

Progress can be in any object, so this module watches the ways in which it comes about. A *newcomer* is a user
who has only what every first login gets. That ends when the user

* logs in again or stays for a while, because games reward visits and time;
* enters a room or a world, whose inputs do not pass through here;
* makes a request that changes or sends anything, except with a method of `Accounts`;
* is changed or given something by another player, an operator or a webhook, or is changed by a timer while
  online.

Invariant: a user without the record counts as having progress, so a missing record never loses anything.
"""

from __future__ import annotations

from typing import ClassVar, Final

from connserver.cluster.feature_levels import FeatureLevel
from connserver.cluster.messages import Image
from partition.features.dispatcher import GroupOutcomes
from partition.features.sessions.session import Session
from partition.features.sessions.session_registry import SessionRegistry
from partition.kernel.handlers.effects import Outcome
from partition.kernel.system_objects import StoredRecord, SystemObjects
from partition.messages.callers import Caller
from partition.objects.record_ids import record_id

LONG_VISIT_S: Final = 300.0
"""A flood of logins does not keep its connections for this long."""


class Newcomer(StoredRecord):
    """Its ID, which is derived from the user's, is its only content."""

    KIND: ClassVar[str] = "cs.newcomer"


class Newcomers:
    """The newcomers among a group's users. Records are removed even while no plugin has `Accounts`."""

    def __init__(self, objects: SystemObjects, outcomes: GroupOutcomes, sessions: SessionRegistry) -> None:
        self._objects = objects
        self._dispatcher = outcomes.dispatcher
        self._sessions = sessions
        self._unstored: set[int] = set()
        """Newcomers during an upgrade. A primary of the previous release would let them play and keep their
        records, so a failover must forget them."""
        sessions.joining.connect(self.remove)
        sessions.unbinding.connect(self._on_unbinding)
        outcomes.user_changed.connect(self._on_user_changed)
        outcomes.called_by_other.connect(self._on_called)

    def __contains__(self, user: int) -> bool:
        return user in self._unstored or _newcomer_id(user) in self._objects

    def add(self, user: int) -> None:
        """Record that a login or an HTTP request has just created this user."""
        if not self._dispatcher.plugins.accounts:
            return
        if self._dispatcher.level >= FeatureLevel.SAFE_RULES:
            self._objects.put(_newcomer_id(user), Newcomer())
        else:
            self._unstored.add(user)

    def remove(self, user: int) -> None:
        """Record that a user may have progress, or no longer exists."""
        self._unstored.discard(user)
        if (oid := _newcomer_id(user)) in self._objects:
            self._objects.delete(oid, Newcomer.KIND)

    def note_request(self, user: int, method: str, outcome: Outcome) -> None:
        """Remove a newcomer whose request has had an effect. `method` is "" for an HTTP route."""
        store = self._dispatcher.store
        has_effect = outcome.is_durable or outcome.deferred or store.has_unsaved_transients(user)
        if has_effect and method.rpartition(".")[0] not in self._dispatcher.plugins.accounts:
            self.remove(user)

    def _on_unbinding(self, session: Session) -> None:
        if self._sessions.turn.now - session.logged_in >= LONG_VISIT_S:
            self.remove(session.user)

    def _on_called(self, target: int) -> None:
        if self._dispatcher.plugins.accounts:
            self.remove(target)

    def _on_user_changed(self, image: Image, caller: Caller) -> None:
        is_deleted = image.data is None
        is_by_somebody = bool(caller.user) or caller.is_client
        # A gift that a schedule hands to every absent player would otherwise keep a whole flood of logins.
        is_online = any(session.binding is not None for session in self._sessions.of_user(image.oid))
        if is_deleted or is_by_somebody or is_online:
            self.remove(image.oid)


def _newcomer_id(user: int) -> int:
    return record_id(Newcomer.KIND, user, user)
