"""A page of shared memory between a worker and its gossip process.

The worker notes in it the request that it is running, and its progress. The gossip process notes until when
the worker may answer reads by itself (rule 12 of `gossip.consensus`).

If the worker crashes, its gossip process reads from the page which request was running. If the worker makes
no progress, its gossip process notices without a message. The page is a small file in the node's folder; it
also names its owner, so that a gossip process that starts later can detect the crash. Reading needs no lock:
the request is read after the worker has exited, progress is only compared, and a lease has a checksum, so
that one that is read while it is being written counts as none.

Further slots name the client for which a callback or a background job runs. A thread that hangs while it
holds the GIL keeps all others from beginning anything, so a hang is attributed to what began last.
"""

from __future__ import annotations

import mmap
import os
import struct
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from hashlib import blake2b
from itertools import count
from math import inf
from pathlib import Path
from typing import Annotated, TypeAlias

from connserver.protocol.records import Meta, Number, Row
from connserver.system import allocate, boot_clock_ns, boot_id, started_at

_NOTE = struct.Struct("<QQQQ")  # serial number of the beginning (0: not running), source
_PROGRESS = struct.Struct("<Q")
_PROGRESS_AT = _NOTE.size
_OWNER = struct.Struct("<QQ36s")  # pid, its start time, the id of the machine's boot
_OWNER_AT = _PROGRESS_AT + _PROGRESS.size
_LEASE = struct.Struct("<QQQ")  # grant, end, checksum
_LEASE_AT = 128  # in another cache line than what the worker writes
_CALLBACK_AT = 256
_SIZE = 4096
_JOBS_AT = range(_CALLBACK_AT + _NOTE.size, _SIZE, _NOTE.size)
_LARGEST = (1 << 64) - 1

_BILLION = 1_000_000_000

_Word: TypeAlias = Annotated[int, Meta(ge=0)]
Source: TypeAlias = tuple[_Word, _Word, _Word]
"""(gateway boot, connection, sequence) of a request; (0, group + 1, number) of a parcel; zeros for a tick.
For hangs, see also `partition.group.faults.culprits`."""

CRASHED = "worker.died"
"""The command that reports a WorkerCrash to a group's primary worker, in its argument `death`."""


class WorkerCrash(Row):
    """A worker crashed while it was running this request. `worker`: a number unique to the worker process."""

    group: Number
    source: Source
    worker: Number


class RunningNote:
    """The worker's side of the page. Creating one clears what an earlier worker has noted."""

    def __init__(self, path: Path) -> None:
        self._memory = _map(path, os.O_RDWR | os.O_CREAT)
        self._pack = _NOTE.pack_into
        self._steps = 0
        self._serials = count(1)
        self._free_slots = deque(_JOBS_AT)
        self._memory[_CALLBACK_AT:] = bytes(_SIZE - _CALLBACK_AT)
        self.leave()
        pid = os.getpid()
        _OWNER.pack_into(self._memory, _OWNER_AT, pid, started_at(pid), boot_id().encode())

    def enter(self, boot: int, connection: int, sequence: int) -> None:
        """A request of this source begins."""
        self._pack(self._memory, 0, next(self._serials), boot, connection, sequence)

    @property
    def source(self) -> Source:
        """The request that is running."""
        return _NOTE.unpack_from(self._memory, 0)[1:]

    def enter_callback(self, source: Source) -> None:
        """A callback begins for this client."""
        self._pack(self._memory, _CALLBACK_AT, next(self._serials), *source)

    def leave_callback(self) -> None:
        """The callback has ended."""
        self._pack(self._memory, _CALLBACK_AT, 0, 0, 0, 0)

    @contextmanager
    def job(self, source: Source) -> Iterator[None]:
        """Note that a background job runs for this client. There are far more slots than threads."""
        slot = self._free_slots.pop()
        self._pack(self._memory, slot, next(self._serials), *source)
        try:
            yield
        finally:
            with suppress(TypeError, ValueError):  # the worker has closed the page while the job was running
                self._pack(self._memory, slot, 0, 0, 0, 0)
            self._free_slots.append(slot)

    def __enter__(self) -> None:
        """Requests are executed while this lasts."""

    def __exit__(self, failure: type[BaseException] | None, *_: object) -> None:
        """The last one has ended; after an exception it stays noted, because the process ends."""
        if failure is None:
            self.leave()

    def leave(self) -> None:
        """The request has ended."""
        self._pack(self._memory, 0, 0, 0, 0, 0)

    def descriptors_closed(self) -> bool:
        """Whether a plugin has closed file descriptors that are not its own: then that of the page is closed,
        too."""
        try:
            self._memory.size()  # uses the descriptor of the page
        except OSError:
            return True
        return False

    def step(self) -> None:
        """The worker's loop has completed a turn."""
        self._steps += 1
        _PROGRESS.pack_into(self._memory, _PROGRESS_AT, self._steps)

    def has_lease(self, grant: int) -> bool:
        """Whether no other worker can have committed anything yet since this grant was given.

        To be asked after a turn was executed: then its reads were current when the page was read.
        """
        noted, end, check = _LEASE.unpack_from(self._memory, _LEASE_AT)
        is_valid = noted == grant and _checksum(noted, end) == check
        return is_valid and boot_clock_ns() < int(end)

    def close(self) -> None:
        """Exit in order: no request is running."""
        self.leave()
        self._memory.close()


class NoteReader:
    """The gossip process's side of the page."""

    def __init__(self, path: Path) -> None:
        self._memory = _map(path, os.O_RDWR | os.O_CREAT)

    @property
    def source(self) -> Source | None:
        """The request that is running, or was when the worker crashed; None if there is none."""
        running, boot, connection, sequence = _NOTE.unpack_from(self._memory, 0)
        return (boot, connection, sequence) if running else None

    @property
    def hanging(self) -> Source | None:
        """Of the request, callback and background jobs that are running, the one that began last."""
        serial, *source = max(_NOTE.unpack_from(self._memory, slot) for slot in (0, _CALLBACK_AT, *_JOBS_AT))
        return (source[0], source[1], source[2]) if serial else None

    @property
    def progress(self) -> int:
        """A number that changes while the worker's loop is running."""
        return int(_PROGRESS.unpack_from(self._memory, _PROGRESS_AT)[0])

    def forget(self) -> None:
        """Clear the request after a crash was reported."""
        _NOTE.pack_into(self._memory, 0, 0, 0, 0, 0)

    def set_lease(self, grant: int, until: float) -> None:
        """The worker with this grant may answer reads until this time of the boot clock, in seconds."""
        end = min(int(max(until, 0.0) * _BILLION), _LARGEST) if until < inf else _LARGEST
        _LEASE.pack_into(self._memory, _LEASE_AT, grant, end, _checksum(grant, end))

    def close(self) -> None:
        """Unmap the page."""
        self._memory.close()


def _checksum(grant: int, end: int) -> int:
    """Different for any mixture of the bytes of two leases, but for one in 2^64."""
    return (grant * 0x9E3779B97F4A7C15 + end * 0xC2B2AE3D27D4EB4F + 1) & _LARGEST


def end_leases(node_dir: Path) -> None:
    """A gossip process starts: workers that still run have no lease from the one before any more."""
    for path in node_dir.glob("w-*.running"):
        note = NoteReader(path)
        note.set_lease(0, 0.0)
        note.close()


def note_path(node_dir: Path, group: int) -> Path:
    """The file of the page for a node's worker of this group."""
    return node_dir / f"w-{group}.running"


def read_crash(path: Path, group: int) -> WorkerCrash | None:
    """The crash that a page shows; None if no request was running or its worker may still run."""
    page = path.read_bytes().ljust(_SIZE, b"\0")
    running, boot, connection, sequence = _NOTE.unpack_from(page, 0)
    pid, started, kernel = _OWNER.unpack_from(page, _OWNER_AT)
    if not running or not pid:
        return None
    if kernel == boot_id().encode() and started_at(pid) == started:
        return None
    owner = page[_OWNER_AT : _OWNER_AT + _OWNER.size]
    worker = int.from_bytes(blake2b(owner, digest_size=8).digest(), "big") >> 1
    return WorkerCrash(group, (boot, connection, sequence), worker)


def _map(path: Path, flags: int) -> mmap.mmap:
    descriptor = os.open(path, flags | os.O_CLOEXEC, 0o600)
    try:
        allocate(descriptor, _SIZE)  # or a write to memory on a full disk ends the process
        return mmap.mmap(descriptor, _SIZE)
    finally:
        os.close(descriptor)
