"""Counts what lower retentions delete."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from math import inf

from connserver.cluster.findings import Finding
from connserver.plugin.retention import Retention
from partition.declared.plugin_table import PluginTable
from partition.features.rooms.stored_form import StoredRoom
from partition.features.worlds.records import StoredInstance
from partition.objects.schema.kinds import TIMER
from partition.versions.compatibility.fixed_options import FixedOptions, remembered_retentions
from partition.versions.compatibility.retentions import retentions_of
from partition.versions.impact.census import Census


def lowered_retentions(
    old: Mapping[str, float], new: Iterable[Retention], census: Census
) -> Iterator[Finding]:
    """Compare with the `old` values by key. Data for which a group remembers none has had no limit."""
    for retention in new:
        if retention.value < (former := old.get(retention.key, inf)):
            count = sum(_affected(retention, census))
            yield retention.lowered_from(former, count)


def lowered_known_retentions(table: PluginTable, remembered: FixedOptions, census: Census) -> list[Finding]:
    """For a start, which a value that an earlier release has not remembered must not block."""
    old = remembered_retentions(remembered)
    return list(lowered_retentions(old, (each for each in retentions_of(table) if each.key in old), census))


def _affected(retention: Retention, census: Census) -> Iterator[int]:
    subject = retention.subject
    match retention.limits:
        case "rooms":
            return (room.get("kind") == subject for room in census.read(StoredRoom.KIND, subject))
        case "instances":
            return (
                each["zone"].startswith(f"{subject}/") and not each.get("owner")
                for each in census.read(StoredInstance.KIND, subject)
            )
        case "timers":
            return (timer.get("name") == subject for timer in census.read(TIMER, subject))
        case "entries":
            kind, _, field = subject.partition(".")
            return (max(len(each.get(field, ())) - int(retention.value), 0) for each in census.read(kind))


def displaced_rooms(new_kinds: Iterable[str], census: Census) -> Iterator[Finding]:
    """Count the plain rooms whose names now belong to a room kind."""
    for kind in new_kinds:
        rooms = census.read(StoredRoom.KIND, kind)
        count = sum(not room.get("kind") and room["name"].partition(":")[0] == kind for room in rooms)
        text = f"The new room kind {kind} replaces {{}} of that name and the events there, at the next join."
        yield Finding("room", "note", text, "plain room", count)
