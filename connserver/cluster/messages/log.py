"""The contents of a group's log: images of changed objects, and outputs to send after the commit. Also
snapshots."""

from __future__ import annotations

from connserver.protocol.records import Row, field


class Image(Row):
    """An object after a change. `data`: a msgpack map of its stored fields, None if it was deleted."""

    oid: int
    kind: str
    schema: int
    data: bytes | None


class Entry(Row, tag=1):
    """What one turn of a worker changed, and the outputs to send once it is committed.

    `received`: (gateway boot, op): the gateway needs no outputs up to this op any more, so replicas drop
    them. `suspects`: requests that were running when a worker crashed: (gateway boot, connection, sequence),
    or (0, group + 1, number) for a parcel, or zeros for a tick. They are counted when the entry is
    applied.
    """

    images: list[Image]
    outputs: list[OutputBatch] = field(default_factory=list)
    received: list[list[int]] = field(default_factory=list)
    suspects: list[list[int]] = field(default_factory=list)


class OutputBatch(Row):
    """Outputs for one gateway, as parallel arrays.

    `targets[i]`: the numbers of the connections that get `bodies[i]`. `kinds[i]`: an OutputKind.
    `answers[i]`: the sequence of the answered request for a REPLY, else 0.
    """

    gateway: int
    targets: list[list[int]]
    kinds: list[int]
    answers: list[int]
    bodies: list[bytes]


class Patch(Row):
    """A change of an object whose former image had `length` bytes.

    For each i, `keep[i]` bytes of that stay, and the following `drop[i]` are replaced by `insert[i]`; then
    the rest stays. `crc`: of the new image.
    """

    oid: int
    length: int
    crc: int
    keep: list[int]
    drop: list[int]
    insert: list[bytes]


class PatchedEntry(Row, tag=67):
    """An entry in the log, if it changes large objects whose former images its reader has."""

    images: list[Image]
    patches: list[Patch]
    outputs: list[OutputBatch]
    received: list[list[int]]
    suspects: list[list[int]]


class Cause(Row):
    """A callback or an operator's command that has changed objects, for the history.

    `action`: 16 bytes that it shares with all calls that followed from the same request, timer or command;
    `depth`: how many of them have led to it. `at`: Unix seconds. `user`, `name`: who has caused it; 0 and ""
    for the server, 0 and "operator" for an operator. `called`: the method or command. `former`: objects as
    they were before, without data if they did not exist. `patches`: the same for large ones, to be applied to
    what they were afterwards.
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
    """An entry with the causes of its changes. It is written only while history is kept.

    `patches`: as in a PatchedEntry.
    """

    causes: list[Cause] = field(default_factory=list)
    patches: list[Patch] = field(default_factory=list)


class GetSnapshot(Row, tag=2):
    """A worker that cannot read the archive requests the group's state from the group's primary worker.

    `request`: a number chosen by the worker for the whole snapshot. It requests part 0 first, and each
    further part when the previous one has arrived. A part that did not arrive is requested again.
    """

    group: int
    request: int
    part: int


class SnapshotPart(Row, tag=3):
    """One part of the committed state after `op` of `era`. `archived`: the op up to which the archive is
    complete."""

    group: int
    request: int
    part: int
    op: int
    era: int
    archived: int
    images: list[Image]
    last: bool
