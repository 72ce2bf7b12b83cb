"""The entries of a group's log, and the snapshots that replace a prefix of it.

An entry holds images of the changed objects, and the outputs to send once it is committed.
"""

from __future__ import annotations

from connserver.protocol.records import Row, field


class Image(Row, gc=False):
    """The state of an object after a change. `data` is a msgpack map of its stored fields, or None if the
    object was deleted.
    """

    oid: int
    kind: str
    schema: int
    data: bytes | None


class Entry(Row, tag=1):
    """The changes of one turn of a worker, and the outputs to send once they are committed.

    * `received`: pairs of (gateway boot, op). The gateway no longer needs the outputs up to that op, so
      replicas discard them.
    * `suspects`: the requests that were running when a worker crashed, each an `activity_page.Source`. They
      are counted when the entry is applied.
    """

    images: list[Image]
    outputs: list[OutputBatch] = field(default_factory=list)
    received: list[list[int]] = field(default_factory=list)
    suspects: list[list[int]] = field(default_factory=list)


class OutputBatch(Row):
    """The outputs for one gateway, as parallel arrays.

    * `targets[i]`: the numbers of the connections that receive `bodies[i]`.
    * `kinds[i]`: an `OutputKind`.
    * `answers[i]`: for a REPLY, the sequence number of its request; otherwise 0.
    """

    gateway: int
    targets: list[list[int]]
    kinds: list[int]
    answers: list[int]
    bodies: list[bytes]

    def add(self, targets: list[int], kind: int, answer: int, body: bytes) -> None:
        """Append an output."""
        self.targets.append(targets)
        self.kinds.append(kind)
        self.answers.append(answer)
        self.bodies.append(body)

    def take_from(self, start: int) -> list[tuple[list[int], int, int, bytes]]:
        """Remove the outputs from this index on, and return them as arguments for `add`."""
        columns = self.targets[start:], self.kinds[start:], self.answers[start:], self.bodies[start:]
        del self.targets[start:], self.kinds[start:], self.answers[start:], self.bodies[start:]
        return list(zip(*columns, strict=True))


class Patch(Row):
    """A binary delta against an object's previous image, which has `length` bytes.

    For each i, copy `keep[i]` bytes, then replace the next `drop[i]` bytes with `insert[i]`. Finally, copy
    the remainder. `crc` is the checksum of the resulting image.
    """

    oid: int
    length: int
    crc: int
    keep: list[int]
    drop: list[int]
    insert: list[bytes]


class PatchedEntry(Row, tag=67):
    """An `Entry` that encodes large objects as patches. Its reader must have their previous images."""

    images: list[Image]
    patches: list[Patch]
    outputs: list[OutputBatch]
    received: list[list[int]]
    suspects: list[list[int]]


class Cause(Row):
    """The history record of a callback or an operator's command that changed objects.

    * `action`: 16 bytes shared by all calls that descend from the same request, timer or command.
    * `depth`: the number of calls in that chain before this one.
    * `at`: Unix time in seconds.
    * `user`, `name`: the initiator; 0 and "" for the server, 0 and "operator" for an operator.
    * `called`: the method or command.
    * `former`: the images before the change, without data for objects that did not exist.
    * `patches`: replace `former` for large objects; they apply to the images after the change.
    """

    action: bytes
    depth: int
    at: float
    user: int
    name: str
    called: str
    former: list[Image]
    patches: list[Patch]


class RecordedEntry(Entry, tag=70):
    """An entry with the causes of its changes, written only while history is enabled.

    `patches` has the same meaning as in `PatchedEntry`.
    """

    causes: list[Cause] = field(default_factory=list)
    patches: list[Patch] = field(default_factory=list)


class GetSnapshot(Row, tag=2):
    """Requests a group's state from its primary worker. Sent by a worker that cannot read the archive.

    `request` is chosen by the sender and identifies the whole transfer. The sender requests the parts one at
    a time, starting at 0, and repeats a request that is not answered.
    """

    group: int
    request: int
    part: int


class SnapshotPart(Row, tag=3):
    """One part of the committed state after `op` of `era`. The archive is complete up to op `archived`."""

    group: int
    request: int
    part: int
    op: int
    era: int
    archived: int
    images: list[Image]
    last: bool
