"""Reads and extends what pauses during an outage: a room's `deadline=True` fields, and its timers."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import cache
from itertools import chain
from math import inf
from typing import Any, ClassVar, cast

from msgspec import defstruct

from connserver.cluster.messages import Image
from connserver.errors import PluginLoadError
from connserver.protocol.plain_values import to_plain
from partition.declared.plugin_table import PluginTable
from partition.features.administration.objects import put_object
from partition.features.core import Core
from partition.kernel.system_objects import StoredRecord
from partition.messages.callers import SYSTEM_CALLER
from partition.objects.schema.kinds import MISFIT_ERRORS, TIMER, Kind
from partition.objects.stored_form import DamagedObject


class _Timer(StoredRecord):
    """The field of a stored timer that matters here."""

    KIND: ClassVar[str] = TIMER

    target: int


class Deadlines:
    """The deadlines of a group's rooms, which are identified by their objects. Reading loads no object."""

    def __init__(self, core: Core) -> None:
        self._objects = core.objects
        self._dispatcher = core.dispatcher
        self._store = core.dispatcher.store
        self._outcomes = core.outcomes
        self._timers = core.timers
        self._plugins: PluginTable | None = None
        self.kinds: dict[str, Kind] = {}
        """The room kinds that pause, as of `refresh`."""

    def refresh(self) -> bool:
        """Follow a change of plugins, and return whether there was one."""
        if self._plugins is self._dispatcher.plugins:
            return False
        self._plugins = self._dispatcher.plugins
        kinds = (room.kind for room in self._plugins.rooms.values() if room.has_deadlines)
        self.kinds = {kind.name: kind for kind in kinds if kind is not None}
        return True

    def partitions(self) -> list[int]:
        """Return the partitions with rooms that pause, once for each kind that they have."""
        return list(chain.from_iterable(map(self._store.partitions, self.kinds)))

    def rooms_in(self, partition: int) -> list[int]:
        """Return the rooms of one partition that pause."""
        self._store.pack_excess()
        return [oid for name in self.kinds for oid in self._store.ids_in(name, partition)]

    def changed_by(self, images: Iterable[Image]) -> Iterator[int]:
        """Yield the rooms that these images change, delete or set a timer of."""
        for image in images:
            if image.kind in self.kinds:
                yield image.oid
            elif image.kind == TIMER:
                timer = self._objects.get(image.oid, _Timer)
                if timer is not None and self._kind_of(timer.target) is not None:
                    yield timer.target

    def _kind_of(self, oid: int) -> Kind | None:
        image = self._store.image(oid)
        return None if image is None else self.kinds.get(image.kind)

    def is_pending(self, oid: int, now: float) -> bool:
        """Whether an outage that began now would change a room."""
        kind = self._kind_of(oid)
        if kind is None:
            return False
        record = self._objects.get(oid, _record_type(kind.name, kind.deadlines))
        if record is not None and _pending_times(kind, record, now):
            return True
        return any(timer.due > now for timer in self._timers.of_objects({oid}))

    def extend(self, oid: int, since: float, seconds: float) -> None:
        """Add `seconds` to those of a room's deadlines and timers that had not passed at `since`."""
        try:
            room = self._store.live(oid)
            kind = self._kind_of(oid)
        except PluginLoadError, DamagedObject:
            room = kind = None  # each callback on the object fails with the reason
        if room is not None and kind is not None:
            values = room.__dict__
            later = {name: _extended(kind, name, values[name], since, seconds) for name in kind.deadlines}
            if total_field := _downtime_field(kind):
                later[total_field] = values[total_field] + max(seconds, 0.0)
            if changed := {name: value for name, value in later.items() if value != values[name]}:
                # A borrower writes back only what it has edited, so this need not wait for a loan.
                with self._store.unlocked([oid] if oid in self._store.lent else []):
                    outcome = put_object(
                        self._dispatcher, oid, kind.name, changed, None, SYSTEM_CALLER, "deadline"
                    )
                self._outcomes.apply(outcome, SYSTEM_CALLER)
        self._timers.delay({oid}, since, seconds)


def _downtime_field(kind: Kind) -> str:
    """Return the name of the field in which a kind adds up its seconds of outage, or ""."""
    return getattr(kind.cls, "DOWNTIME_FIELD", "")


@cache
def _record_type(kind: str, deadlines: tuple[str, ...]) -> type[StoredRecord]:
    """Return a record of only these fields. A missing one is pending, because a migration may supply it."""
    fields = [(name, Any, inf) for name in deadlines]
    record = defstruct("Deadlines", fields, bases=(StoredRecord,), namespace={"KIND": kind})
    return cast(type[StoredRecord], record)


def _pending_times(kind: Kind, record: StoredRecord, since: float) -> list[float]:
    """Return the deadlines after `since`. A downtime field counts as one that never passes."""
    times = [inf] if _downtime_field(kind) else []
    values = [getattr(record, name) for name in kind.deadlines]
    while values:
        value = values.pop()
        if isinstance(value, dict | list):
            values += value.values() if isinstance(value, dict) else value
        elif (time := _unix_time(value)) > since:
            times.append(time)
    return times


def _unix_time(value: Any) -> float:
    """Return the time of a stored number or datetime, and -inf for other values. A naive datetime is UTC."""
    if isinstance(value, str):
        with suppress(ValueError):  # a former schema can have any string here
            return datetime.fromisoformat(value).replace(tzinfo=UTC).timestamp()
    return float(value) if type(value) in (int, float) else -inf


def _extended(kind: Kind, field: str, value: Any, since: float, seconds: float) -> Any:
    """Like `_later`, but rounds the delay if the field cannot hold fractions."""
    later = _later(value, since, seconds)
    try:
        kind.fields[field].type.check(later)
    except MISFIT_ERRORS:  # the field holds integers
        return _later(value, since, round(seconds))
    return later


def _later(value: Any, since: float, seconds: float) -> Any:
    """Return a deadline, or a collection of them, with each one after `since` delayed by `seconds`."""
    if isinstance(value, dict):
        return {name: _later(item, since, seconds) for name, item in value.items()}
    if isinstance(value, list):
        return [_later(item, since, seconds) for item in value]
    if _unix_time(value) <= since:
        return value
    if not isinstance(value, str):
        return value + seconds
    try:
        return to_plain(datetime.fromisoformat(value) + timedelta(seconds=seconds))
    except OverflowError:  # `datetime.max` stands for "never"
        return value
