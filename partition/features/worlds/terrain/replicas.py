"""Reads stored chunks, wherever they are.

A group subscribes to the chunks of other groups that it has loaded, and their owners push each change. All of
this is volatile: subscriptions are renewed with a checksum of each replica, which repairs whatever a failover
or a split has lost.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final
from zlib import crc32

from connserver.cluster.messages import Image
from connserver.limits import STALLED_LOAN_S
from connserver.protocol.ids import object_id
from partition.features.core import Core
from partition.kernel.system_objects import StoredRecord
from partition.messages.world_operations import ChunkReplicas, ChunksWanted

SUBSCRIPTION_S: Final = 5.0
CHUNKS_PER_MESSAGE: Final = 64
MISSING: Final = -1
"""In place of the checksum of a replica that has not arrived."""


class ChunkData(StoredRecord):
    """The tiles of a `StoredChunk`."""

    ground: bytes = b""
    changes: bytes = b""
    blockers: bytes = b""

    @property
    def checksum(self) -> int:
        """A number that changes with the tiles."""
        return crc32(self.changes + self.blockers, len(self.ground))


class Replicas:
    """Both sides of the subscriptions. `on_change` gets the ID of each chunk that may have changed."""

    def __init__(self, core: Core, on_change: Callable[[int], None]) -> None:
        self._postponed = core.executor.postponed
        self._settling = core.outcomes.settling
        self._on_change = on_change
        self._address = object_id(core.first_partition, 0)
        self._objects = core.objects
        self._store = core.dispatcher.store
        self._router = core.router
        self._turn = core.turn
        self._replicas: dict[int, ChunkData | None] = {}
        self._missing: set[int] = set()
        """The chunks that were needed since the last request, and have not arrived."""
        self._awaited_since: dict[int, float] = {}
        self._subscribers: dict[int, dict[int, float]] = {}
        """For each chunk of this group, the addresses of other groups, and until when they want it."""
        core.router.handle(ChunksWanted, self._on_wanted)
        core.router.handle(ChunkReplicas, self._on_replicas)

    def __bool__(self) -> bool:
        return bool(self._replicas or self._subscribers)

    def read(self, oid: int) -> ChunkData | None:
        """Return a chunk, or None until it has arrived from another group."""
        if self._router.is_local(oid):
            return self._read_own(oid)
        if (replica := self._replicas.setdefault(oid)) is None:
            self._missing.add(oid)
        return replica

    def _read_own(self, oid: int) -> ChunkData:
        image = self._store.image(oid)
        return (image and self._objects.get(oid, ChunkData, image.kind)) or ChunkData()

    # --- the subscriber ---

    def update(self, oid: int, data: ChunkData) -> None:
        """Replace a replica."""
        self._replicas[oid] = data
        self._missing.discard(oid)
        self._on_change(oid)
        self._awaited_since.pop(oid, None)
        self._postponed.wake(oid)

    def is_overdue(self, oid: int) -> bool:
        """Note that a handler needs a missing replica, and return whether others have waited long for it."""
        now = self._turn.world_time
        return now - self._awaited_since.setdefault(oid, now) > STALLED_LOAN_S

    def request_missing(self) -> None:
        """Ask for the chunks that `read` could not return."""
        if self._missing:
            self._request(sorted(self._missing))
            self._missing.clear()

    def renew(self) -> None:
        """Renew this group's subscriptions, and forget those that other groups have not renewed."""
        self._request(self._replicas)
        now = self._turn.world_time
        self._subscribers = {oid: ends for oid, ends in self._subscribers.items() if max(ends.values()) > now}

    def keep_only(self, oids: Iterable[int]) -> None:
        """Drop all other replicas."""
        self._replicas = {oid: self._replicas[oid] for oid in oids if oid in self._replicas}
        self._awaited_since = {oid: at for oid, at in self._awaited_since.items() if oid in self._replicas}

    def _request(self, oids: Iterable[int]) -> None:
        by_group: dict[int, list[tuple[int, int]]] = {}
        for oid in oids:
            replica = self._replicas.get(oid)
            checksum = MISSING if replica is None else replica.checksum
            by_group.setdefault(self._router.groups.of(oid), []).append((oid, checksum))
        for chunks in by_group.values():
            for start in range(0, len(chunks), CHUNKS_PER_MESSAGE):
                wanted = ChunksWanted(self._address, chunks[start : start + CHUNKS_PER_MESSAGE])
                self._router.send_volatile(chunks[0][0], wanted)

    def _on_replicas(self, message: ChunkReplicas) -> None:
        for oid, ground, changes, blockers in message.chunks:
            if oid in self._replicas:
                self.update(oid, ChunkData(ground, changes, blockers))
        self._settling.emit()

    # --- the owner ---

    def on_stored(self, image: Image) -> None:
        """Pass on the change of one of this group's chunks."""
        self._on_change(image.oid)
        for address, end in self._subscribers.get(image.oid, {}).items():
            if end > self._turn.world_time:
                self._send(address, {image.oid: self._read_own(image.oid)})

    def _on_wanted(self, wanted: ChunksWanted) -> None:
        outdated = {}
        for oid, checksum in wanted.checksums:
            if self._router.is_local(oid):  # unless the sender has not learned of a split yet
                self._subscribers.setdefault(oid, {})[wanted.by] = self._turn.world_time + SUBSCRIPTION_S
                # The borrower of a lent chunk may have a newer version than its owner.
                may_be_newer = checksum != MISSING and oid in self._store.lent
                if not may_be_newer and (data := self._read_own(oid)).checksum != checksum:
                    outdated[oid] = data
        if outdated:
            self._send(wanted.by, outdated)

    def _send(self, address: int, chunks: dict[int, ChunkData]) -> None:
        rows = [(oid, data.ground, data.changes, data.blockers) for oid, data in chunks.items()]
        self._router.send_volatile(address, ChunkReplicas(address, rows))
