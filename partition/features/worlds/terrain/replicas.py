"""Reads stored chunks, wherever they are.

The group that stores a chunk is its *owner*. Another group that reads it becomes a *subscriber*, and keeps a
*replica*: a copy in memory, which has nothing to do with the replicas of a log.

    subscriber                                                          owner
    `read` returns None  ─── ChunksWanted(MISSING) ───────────────────▶ subscribes it for SUBSCRIPTION_S
    wakes the handlers   ◀── ChunkReplicas(chunk) ─────────────────────
    updates the replica  ◀── ChunkReplicas(chunk, replaces=checksum) ── the chunk changes
    `renew`              ─── ChunksWanted(checksum) ──────────────────▶ extends the subscription
    confirms or updates  ◀── ChunkReplicas(unchanged, or the chunk) ───

Invariants:

* All of this is volatile. The next renewal repairs whatever a failover, a split or a lost message has caused.
* A replica can be stale, so no change of tiles commits on one. Such a handler borrows the chunk instead.
* Each change says since when it may have applied, so that `trails` can put back an entity that has walked
  through a door which was already closed in the owner's group.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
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

    def as_row(self, oid: int) -> tuple[int, bytes, bytes, bytes]:
        """Return the chunk as `ChunkReplicas` has it."""
        return oid, self.ground, self.changes, self.blockers


class Replicas:
    """Both sides of the subscriptions.

    `on_change` gets the ID of each chunk that may have changed, and since when, or 0 if just now.
    """

    def __init__(self, core: Core, on_change: Callable[[int, float], None]) -> None:
        self.applies_since: dict[int, float] = {}
        """For a change that is about to be stored, when another group has made it."""
        self.confirmed_at: dict[int, float] = {}
        """When each replica was last known to be current."""
        self.horizon = inf
        """The earliest of those times at the last renewal. Trails must reach back this far."""
        self._sent_checksums: dict[int, int] = {}
        """For each chunk with subscribers, the version that its next change replaces."""
        self._postponed = core.executor.postponed
        self._settling = core.outcomes.settling
        self._on_change = on_change
        self._address = object_id(core.first_partition, 0)
        self._objects = core.objects
        self._store = core.dispatcher.store
        self._router = core.router
        self._turn = core.turn
        self._replicas: dict[int, ChunkData | None] = {}
        """None stands for a chunk that is wanted, and has not arrived."""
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
        """Return a chunk of this group. One that was never stored is empty."""
        image = self._store.image(oid)
        return (image and self._objects.get(oid, ChunkData, image.kind)) or ChunkData()

    # --- the subscriber ---

    def update(self, oid: int, data: ChunkData, since: float | None = None) -> None:
        """Replace a replica. Without `since`, it may have changed at any time since it was confirmed."""
        self._replicas[oid] = data
        self._missing.discard(oid)
        self._on_change(oid, self.confirmed_at.get(oid, 0.0) if since is None else since)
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
        self._sent_checksums = {oid: self._sent_checksums[oid] for oid in self._subscribers}
        self.horizon = min(self.confirmed_at.values(), default=inf)

    def keep_only(self, oids: Iterable[int]) -> None:
        """Drop all other replicas."""
        self._replicas = {oid: self._replicas[oid] for oid in oids if oid in self._replicas}
        self._awaited_since = {oid: at for oid, at in self._awaited_since.items() if oid in self._replicas}
        self.confirmed_at = {oid: at for oid, at in self.confirmed_at.items() if oid in self._replicas}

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
            if oid in self._replicas:  # an owner keeps sending a dropped one until the subscription ends
                former = self._replicas[oid]
                # Suppose that the message about a new wall was lost, and this one is about a later change.
                # The wall is then older than `message.at`, and counts from the last confirmation.
                is_next = former is not None and former.checksum == message.replaces
                self.update(oid, ChunkData(ground, changes, blockers), message.at if is_next else None)
        for oid in (*message.unchanged, *(chunk[0] for chunk in message.chunks)):
            if oid in self._replicas:
                self.confirmed_at[oid] = max(message.at, self.confirmed_at.get(oid, 0.0))
        if message.chunks:
            self._settling.emit()  # new tiles can move entities

    # --- the owner ---

    def on_stored(self, image: Image) -> None:
        """Pass on the change of one of this group's chunks."""
        oid = image.oid
        now = self._turn.world_time
        since = self.applies_since.pop(oid, 0.0)
        self._on_change(oid, since)
        if oid in self._subscribers:
            data = self._read_own(oid)
            replaced = self._sent_checksums[oid]
            self._sent_checksums[oid] = data.checksum
            for address, end in self._subscribers[oid].items():
                if end > now:
                    change = ChunkReplicas(address, [data.as_row(oid)], since or now, replaces=replaced)
                    self._router.send_volatile(address, change)

    def _on_wanted(self, wanted: ChunksWanted) -> None:
        answer = ChunkReplicas(wanted.by, [], self._turn.world_time)
        for oid, checksum in wanted.checksums:
            if self._router.is_local(oid):  # unless the sender has not learned of a split yet
                self._subscribers.setdefault(oid, {})[wanted.by] = answer.at + SUBSCRIPTION_S
                data = self._read_own(oid)
                current = self._sent_checksums[oid] = data.checksum
                if current == checksum:
                    answer.unchanged.append(oid)
                # A subscriber that has borrowed the chunk and built a wall has a newer version than the
                # owner, until its write-back arrives. Sending this one would make the wall disappear there.
                elif checksum == MISSING or oid not in self._store.lent:
                    answer.chunks.append(data.as_row(oid))
        if answer.chunks or answer.unchanged:
            self._router.send_volatile(wanted.by, answer)
