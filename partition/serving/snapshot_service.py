"""Sends the group's state from the primary to workers that cannot read the archive."""

from __future__ import annotations

from collections.abc import Iterable

from connserver.cluster.codec import encode
from connserver.cluster.messages import GetSnapshot, Image
from partition.archive.archiver import Archiver
from partition.serving.inbound_streams import Send
from partition.serving.primary import Primary
from partition.serving.snapshots import SnapshotSender


class SnapshotService:
    """Answers GetSnapshot messages during one grant."""

    def __init__(self, group: int, era: int, primary: Primary, archiver: Archiver, send: Send) -> None:
        self._group = group
        self._era = era
        self._primary = primary
        self._archiver = archiver
        self._send = send
        self._sender = SnapshotSender(group)

    def receive(self, identity: bytes, message: GetSnapshot, now: float) -> None:
        """Send the requested part; the first one as soon as the current state has committed."""
        if message.group != self._group:
            return
        reply = self._sender.requested(identity, message, now)
        if reply is True:
            self._primary.take_snapshot(lambda op, images: self._send_first(identity, message, op, images))
        elif reply:
            self._send(identity, encode(reply))

    def _send_first(self, identity: bytes, message: GetSnapshot, op: int, images: Iterable[Image]) -> None:
        archived = min(self._archiver.archived_op, op)
        part = self._sender.begin(identity, message.request, op, self._era, archived, images)
        if part is not None:
            self._send(identity, encode(part))
