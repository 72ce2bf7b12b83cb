"""Keeps a game that is closed for maintenance closed through a restore.

The restore gives every group a *hold*, which admits only staff. The fields that had closed the gate are then
written into the restored states. A group's hold ends once the game's own gate is closed there, so the owner
opens the game as usual. If the restored code has no such gate, `user limit off` ends the hold.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from math import inf
from typing import TYPE_CHECKING, ClassVar, Final

from connserver.cluster.messages import Image
from connserver.errors import ClientError
from connserver.protocol.ids import local_of, object_id
from partition.features.administration.objects import put_object
from partition.kernel.stops import STOPS_LOCAL, Closure, Maintenance, StoredStops
from partition.kernel.system_objects import StoredRecord, records_in
from partition.messages.callers import OPERATOR

if TYPE_CHECKING:
    from partition.features.core import Core

HOLD_LOCAL: Final = 0xE_0002
"""The local ID of the record, in the group's first partition. A split copies it."""


class StoredHold(StoredRecord):
    """Exists until the gate takes over, or the owner opens the game."""

    KIND: ClassVar[str] = "cs.hold"

    closure: Closure


def closed_gates(images: Iterable[Image]) -> list[Maintenance]:
    """Return the maintenance of each group whose gate is closed. The last image of an ID counts."""
    newest = {image.oid: image for image in images if local_of(image.oid) == STOPS_LOCAL}
    begun = filter(None, (stops.maintenance for stops in records_in(newest.values(), StoredStops)))
    return [each for each in begun if each.until == inf and each.closure is not None]


def closure_to_hold(backup: Collection[Image], later: Collection[Image]) -> Closure | None:
    """Return what closes the game, unless the backup's own gate is closed for the same maintenance."""
    known = closed_gates(backup)
    gates = (each.closure for each in closed_gates(later) if each not in known)
    holds = (each.closure for each in records_in(reversed([*backup, *later]), StoredHold))
    return next(gates, None) or next(holds, None)


class Hold:
    """A group's hold. `closure` is None if there is none."""

    def __init__(self, core: Core) -> None:
        self.closure: Closure | None = None
        self._core = core
        self._oid = object_id(core.first_partition, HOLD_LOCAL)
        self._loaded_at = 0.0
        self._unwritten: set[str] = set()

    def load(self) -> None:
        """Read the hold, for a new primary or for new plugins, which may declare more of its fields."""
        if stored := self._core.objects.get(self._oid, StoredHold):
            self.closure = stored.closure
            self._loaded_at = self._core.turn.now
            self._unwritten = set(stored.closure.fields)

    def refusal(self) -> ClientError | None:
        """Return the error for players, if there is a hold."""
        if self.closure is None:
            return None
        return ClientError("refused", self.closure.notice, code="maintenance")

    def write_fields(self) -> bool:
        """Write the fields into this group's states, and return whether none has to wait."""
        core = self._core
        for state in core.plugins.all_states:
            if self.closure is None or state.kind.name not in self._unwritten or state.oid not in core.store:
                continue
            # An overdue timer may end an earlier maintenance, and so overwrite the fields.
            has_timer = any(timer.due <= self._loaded_at for timer in core.timers.of_objects({state.oid}))
            if has_timer or state.oid in core.store.lent:
                return False
            self._unwritten.remove(state.kind.name)
            for name, value in self.closure.fields[state.kind.name].items():
                outcome = put_object(core.dispatcher, state.oid, state.kind.name, {name: value})
                if outcome.error is None:  # the restored code may lack the field
                    core.outcomes.apply(outcome, OPERATOR)
        return True

    def end(self) -> None:
        """Leave the decision to the game's gates."""
        if self.closure is not None:
            self.closure = None
            self._core.objects.delete(self._oid, StoredHold.KIND)
