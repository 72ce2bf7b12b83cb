"""Counts the worker crashes during each handler, request, outbox message or timed callback.

The gossip process commits what was running when a worker crashed, and every replica counts it in a system
object when it applies that entry. After QUARANTINE_THRESHOLD crashes, the source is quarantined. A crash that
no gossip process saw is reported to the primary later, possibly more than once, but each crashed worker
process is counted only once.
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import blake2b
from typing import Any

import msgpack
from msgspec import Struct
from msgspec.structs import replace

from connserver.cluster.activity_page import Source, WorkerCrash
from connserver.cluster.messages import Image
from connserver.protocol.ids import ObjectId, object_id
from partition.kernel.system_objects import SystemObjects
from partition.objects.store import Store
from partition.objects.stored_form import readable

SUSPECT = "cs.suspect"

SUSPECT_LOCAL = 0x3_0000
"""First local id of the suspects in the group's first partition."""

MAX_SUSPECTS = 63
"""At this limit, a new suspect replaces the one whose last crash is the oldest."""

QUARANTINE_THRESHOLD = 2
"""The number of worker crashes after which a source is quarantined."""

MAX_WORKERS = 8
"""How many of the most recently crashed worker processes a suspect remembers."""

NOT_A_CALL: Source = (0, 0, 0)
"""The server's own timed work, which is counted but never quarantined."""


def key_of(*parts: str) -> int:
    """The number that identifies a timer or another timed callback; never 0."""
    text = "\0".join(parts)
    return int.from_bytes(blake2b(text.encode(), digest_size=7).digest(), "big") | 1


class Suspect(Struct, frozen=True):
    """A source that was running when workers crashed, with the count and the op of the last crash.

    `method` and the following fields are empty until the first refusal. The field names are stored.
    """

    oid: int
    source: Source
    deaths: int
    op: int
    method: str = ""
    plugin: str = ""
    version: str = ""
    incident: str = ""
    lives: tuple[int, ...] = ()
    """The crashed worker processes that were reported later (`WorkerCrash.worker`)."""

    @property
    def quarantined(self) -> bool:
        """Whether it must not run again."""
        return self.deaths >= QUARANTINE_THRESHOLD and self.source != NOT_A_CALL

    @property
    def code(self) -> int:
        """For a handler, its `culprits.code_key`."""
        return self.source[2]

    @property
    def is_recent(self) -> bool:
        """False once its handler has proved to work. That resets `op`."""
        return self.op != 0

    def fields(self) -> dict[str, Any]:
        """The stored form."""
        return {
            "source": list(self.source),
            "deaths": self.deaths,
            "op": self.op,
            "method": self.method,
            "plugin": self.plugin,
            "version": self.version,
            "incident": self.incident,
            "lives": list(self.lives),
        }

    def describe(self) -> dict[str, Any]:
        """For `status`."""
        names = ("method", "plugin", "version", "incident", "deaths")
        return {name: getattr(self, name) for name in names}


def count_crashes(store: Store, first_partition: int, sources: Iterable[list[int]], op: int) -> list[Image]:
    """Count the crashes that entry `op` reports; returns the changed objects, which belong to the entry."""
    images = []
    for source in sources:
        if len(source) != 3:
            raise ValueError(f"a source of {len(source)} numbers in entry {op}")
        known = _read(store.images(SUSPECT))
        key = (source[0], source[1], source[2])
        counted = _counted(known, first_partition, key, op)
        image = Image(counted.oid, SUSPECT, 1, msgpack.packb(counted.fields()))
        store.put(image)
        images.append(image)
    return images


def _counted(known: dict[int, Suspect], first_partition: int, source: Source, op: int) -> Suspect:
    former = next((suspect for suspect in known.values() if suspect.source == source), None)
    if former is None:
        former = Suspect(_free(known, first_partition), source, 0, op)
    return replace(former, deaths=former.deaths + 1, op=op)


def _free(known: dict[int, Suspect], first_partition: int) -> int:
    for slot in range(MAX_SUSPECTS):
        oid = object_id(first_partition, SUSPECT_LOCAL + slot)
        if oid not in known:
            return oid
    return min(known, key=lambda oid: (known[oid].op, oid))


def inherited(images: Iterable[Image], first_partition: int) -> list[Image]:
    """Return the suspects for a new group, given those of the groups that owned its partitions.

    Suspected outbox messages are omitted, because their numbering restarts.
    """
    by_source: dict[Source, Suspect] = {}
    for suspect in sorted(_read(images).values(), key=lambda item: (item.quarantined, item.op)):
        boot, connection, _ = suspect.source
        is_outbox_message = boot == 0 and connection != 0
        if not is_outbox_message:
            by_source[suspect.source] = suspect
    slots = enumerate([*by_source.values()][-MAX_SUSPECTS:])
    return [
        Image(object_id(first_partition, SUSPECT_LOCAL + slot), SUSPECT, 1, msgpack.packb(suspect.fields()))
        for slot, suspect in slots
    ]


def _read(images: Iterable[Image]) -> dict[int, Suspect]:
    suspects = {}
    for image, fields in readable(images):
        boot, connection, sequence = fields.pop("source")
        lives = tuple(fields.pop("lives", ()))
        suspects[image.oid] = Suspect(image.oid, (boot, connection, sequence), lives=lives, **fields)
    return suspects


class Suspects:
    """A primary's suspects: the stored ones, plus crashes that are reported later."""

    def __init__(self, store: Store) -> None:
        self._by_source = {suspect.source: suspect for suspect in _read(store.images(SUSPECT)).values()}
        self._index()

    def _index(self) -> None:
        self.any = bool(self._by_source)
        self.by_code: dict[int, list[Suspect]] = {}
        self.by_sender: dict[int, list[Suspect]] = {}
        for suspect in self._by_source.values():
            _, sender, code = suspect.source
            self.by_code.setdefault(code, []).append(suspect)
            self.by_sender.setdefault(sender, []).append(suspect)

    def get(self, boot: int, connection: int, sequence: int) -> Suspect | None:
        """The suspect with this source."""
        return self._by_source.get((boot, connection, sequence))

    def all(self) -> Iterable[Suspect]:
        """All suspects."""
        return self._by_source.values()

    def refused(self) -> list[Suspect]:
        """Return the suspects that have been refused, most recent first."""
        refused = [suspect for suspect in self._by_source.values() if suspect.method]
        return sorted(refused, key=lambda suspect: -suspect.op)

    def count_reported(
        self, death: WorkerCrash, first_partition: int, op: int, objects: SystemObjects
    ) -> bool:
        """Count a reported crash in this turn, whose entry will be `op`; False if it was counted before."""
        former = self._by_source.get(death.source)
        if former is not None and death.worker in former.lives:
            return False
        known = {suspect.oid: suspect for suspect in self._by_source.values()}
        counted = _counted(known, first_partition, death.source, op)
        counted = replace(counted, lives=(*counted.lives, death.worker)[-MAX_WORKERS:])
        known[counted.oid] = counted
        self._by_source = {suspect.source: suspect for suspect in known.values()}
        self._index()
        objects.write(ObjectId(counted.oid), SUSPECT, counted.fields())
        return True

    def update(self, suspect: Suspect, objects: SystemObjects) -> None:
        """Store a changed suspect in this turn."""
        self._by_source[suspect.source] = suspect
        self._index()
        objects.write(ObjectId(suspect.oid), SUSPECT, suspect.fields())

    def delete(self, suspect: Suspect, objects: SystemObjects) -> None:
        """Delete a suspect in this turn."""
        del self._by_source[suspect.source]
        objects.delete(ObjectId(suspect.oid), SUSPECT)
        self._index()
