"""Transfers a group's state from the primary to another worker when PostgreSQL cannot be read.

A snapshot is the state as of one committed op. The receiver requests one part at a time, so neither side
holds more than one encoded part in memory. No I/O; times are in seconds.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec import Struct

from connserver.cluster.messages import GetSnapshot, Image, SnapshotPart
from partition.archive.pending_images import image_size

PART_BYTES = 1 << 20
"""The target size of the images in one part. A part has at least one image."""

MAX_TRANSFERS = 4
"""The limit on concurrent transfers: enough for the other replicas, and a few whose receiver has crashed."""

TRANSFER_TIMEOUT_S = 30.0
"""A transfer without a request for this time is dropped."""

RETRY_S = 0.5
"""A part that does not arrive within this time is requested again."""

SENDER_TIMEOUT_S = 5.0
"""After this time without a part the receiver gives up."""


class _Transfer(Struct):
    """The snapshot for one receiver. The last part is kept, to be sent again if it was lost."""

    number: int
    requested_at: float
    op: int = 0
    era: int = 0
    archived: int = 0
    images: Iterator[Image] = iter(())
    """Those after `next_image`."""
    next_image: Image | None = None
    sent: SnapshotPart | None = None
    ready: bool = False


class SnapshotSender:
    """The primary's side. Transfers are known by the socket identity of their receiver."""

    def __init__(self, group: int) -> None:
        self._group = group
        self._transfers: dict[bytes, _Transfer] = {}

    def requested(self, identity: bytes, message: GetSnapshot, now: float) -> SnapshotPart | bool:
        """Return the part to send, if any.

        With True, the caller must take a snapshot and call `begin`. With False, the request is ignored.
        """
        for old, old_transfer in list(self._transfers.items()):
            if now - old_transfer.requested_at > TRANSFER_TIMEOUT_S:
                del self._transfers[old]
        transfer = self._transfers.get(identity)
        if transfer is None or transfer.number != message.request:
            if message.part:
                return False  # it continues an unknown transfer, such as one that has timed out
            if transfer is None and len(self._transfers) >= MAX_TRANSFERS:
                return False
            self._transfers[identity] = _Transfer(message.request, now)
            return True
        transfer.requested_at = now
        if not transfer.ready:
            return False
        sent = transfer.sent
        next_part = 0
        if sent is not None:
            if message.part == sent.part:
                return sent  # the part was lost or is late
            if sent.last:
                return False
            next_part = sent.part + 1
        if message.part != next_part:
            return False
        return self._next_part(transfer, message.part)

    def begin(
        self, identity: bytes, number: int, op: int, era: int, archived: int, images: Iterable[Image]
    ) -> SnapshotPart | None:
        """Begin a requested transfer with the committed state; returns the first part to send."""
        transfer = self._transfers.get(identity)
        if transfer is None or transfer.number != number or transfer.ready:
            return None
        transfer.op = op
        transfer.era = era
        transfer.archived = archived
        transfer.images = iter(images)
        transfer.next_image = next(transfer.images, None)
        transfer.ready = True
        return self._next_part(transfer, 0)

    def _next_part(self, transfer: _Transfer, part: int) -> SnapshotPart:
        images, size = [], 0
        while transfer.next_image is not None and size < PART_BYTES:
            images.append(transfer.next_image)
            size += image_size(transfer.next_image)
            transfer.next_image = next(transfer.images, None)
        last = transfer.next_image is None
        transfer.sent = SnapshotPart(
            group=self._group,
            request=transfer.number,
            part=part,
            op=transfer.op,
            era=transfer.era,
            archived=transfer.archived,
            images=images,
            last=last,
        )
        return transfer.sent


class SnapshotReceiver:
    """The other worker's side: one transfer, until it is `done` or has timed out. `number` identifies it."""

    def __init__(self, group: int, number: int, now: float) -> None:
        self.op = self.era = self.archived = 0
        self.images: list[Image] = []
        self.done = False
        self._group = group
        self._number = number
        self._part = 0
        self._received_at = now
        self._requested_at = float("-inf")

    def tick(self, now: float) -> GetSnapshot | None:
        """The request to send now, if any."""
        if self.done or now - self._requested_at < RETRY_S:
            return None
        return self._request(now)

    def receive(self, part: SnapshotPart, now: float) -> GetSnapshot | None:
        """Add a part; returns the next request. Repeated parts and those of other transfers are dropped."""
        if self.done or (part.group, part.request, part.part) != (self._group, self._number, self._part):
            return None
        self._received_at = now
        self.op, self.era, self.archived = part.op, part.era, part.archived
        self.images += part.images
        self._part += 1
        self.done = part.last
        return None if self.done else self._request(now)

    def hears(self, now: float) -> None:
        """Record that a chunk of the part has arrived, which postpones the retry and the timeout."""
        self._received_at = self._requested_at = now

    def _request(self, now: float) -> GetSnapshot:
        self._requested_at = now
        return GetSnapshot(self._group, self._number, self._part)

    def timed_out(self, now: float) -> bool:
        """Whether the sender has not responded for too long."""
        return not self.done and now - self._received_at > SENDER_TIMEOUT_S
