"""A page of shared memory between a worker and its gossip process.

The worker records its current request and a progress counter in the page. The gossip process records the read
lease: the time until which the worker may answer reads without a barrier (rule 12 of `gossip.consensus`).

This lets the gossip process find the request that crashed a worker, and detect a stalled worker, without any
messages. The page is a small file in `Locations.pages_dir`. It identifies its owner, so that a gossip process
that starts later can detect the crash too. Reads need no lock: the request is read after the worker has
exited, the counter is only compared with its last value, and a checksum invalidates a torn read of the lease.

Additional slots identify the running handler and background jobs, and for whom they run. A crash or hang is
attributed to the activity that started last: a thread that holds the GIL keeps all others from starting.
"""

from __future__ import annotations

import mmap
import os
import struct
from collections import deque
from collections.abc import Container, Iterator
from contextlib import contextmanager, suppress
from hashlib import blake2b
from itertools import count
from math import inf
from pathlib import Path
from typing import Annotated, TypeAlias

from connserver.protocol.records import Meta, Number, Row
from connserver.system import allocate, boot_clock_ns, boot_id, open_descriptor, started_at

_SLOT = struct.Struct("<QQQQ")  # start serial (0 if idle), followed by a Source
_PROGRESS = struct.Struct("<Q")
_PROGRESS_AT = _SLOT.size
_OWNER = struct.Struct("<QQ36s")  # pid, its start time, the id of the machine's boot
_OWNER_AT = _PROGRESS_AT + _PROGRESS.size
_WATCHED_AT = _OWNER_AT + _OWNER.size  # one byte
_LEASE = struct.Struct("<QQQ")  # grant, end, checksum
_LEASE_AT = 128  # not in a cache line that the worker writes
_CALLBACK_AT = 256
_SIZE = 4096
_NATIVE_THREAD_AT = _CALLBACK_AT + _SLOT.size  # written by connserver/native/stack.c
_JOBS_AT = range(_NATIVE_THREAD_AT + _SLOT.size, _SIZE, _SLOT.size)
_SLOTS_AT = (0, _NATIVE_THREAD_AT, _CALLBACK_AT, *_JOBS_AT)
_UINT64_MAX = (1 << 64) - 1

_NS_PER_S = 1_000_000_000

_Word: TypeAlias = Annotated[int, Meta(ge=0)]
Source: TypeAlias = tuple[_Word, _Word, _Word]
"""The origin of a request: (gateway boot, connection, sequence) for a client's request, (0, group + 1,
number) for an outbox message, or zeros for a tick. For handlers, see also `partition.serving.culprits`.
"""

ONLY_HANGS = 1 << 61
"""In the first number of a background job's source: the job is not blamed for a crash."""
CRASH_INCIDENT = "crash-"
"""How the incident of a crashing handler begins. Every machine on which it has crashed can add to it."""


class WorkerCrash(Row):
    """A worker crashed while it was running this request. `worker`: a number unique to the worker process."""

    group: Number
    source: Source
    worker: Number


class ActivityWriter:
    """The worker's side of the page. Creating it clears the previous worker's activity."""

    def __init__(self, path: Path) -> None:
        self._memory = _map(path, os.O_RDWR | os.O_CREAT)
        self._pack = _SLOT.pack_into
        self._steps = 0
        self._serials = count(1)
        self._free_slots = deque(_JOBS_AT)
        self.leave_handlers()
        self.leave()
        self.set_watched(False)
        pid = os.getpid()
        _OWNER.pack_into(self._memory, _OWNER_AT, pid, started_at(pid), boot_id().encode())

    def enter(self, boot: int, connection: int, sequence: int) -> None:
        """Record the start of a request from this source."""
        self._pack(self._memory, 0, next(self._serials), boot, connection, sequence)

    @property
    def source(self) -> Source:
        """The request that is running."""
        return _SLOT.unpack_from(self._memory, 0)[1:]

    def enter_callback(self, source: Source) -> None:
        """Record the start of a callback on behalf of this client."""
        first, second, third = source  # faster than a call with `*`
        self._pack(self._memory, _CALLBACK_AT, next(self._serials), first, second, third)

    def leave_callback(self) -> None:
        """Record the end of the callback."""
        self._pack(self._memory, _CALLBACK_AT, 0, 0, 0, 0)

    def leave_handlers(self) -> None:
        """Clear the callback and the background jobs, so that they are not blamed for the worker's exit."""
        if not self._memory.closed:
            self._memory[_CALLBACK_AT:] = bytes(_SIZE - _CALLBACK_AT)

    @contextmanager
    def job(self, source: Source) -> Iterator[None]:
        """Record a background job on behalf of this client, unless all slots are taken."""
        slot = 0
        with suppress(IndexError):  # checking first would race with other threads
            slot = self._free_slots.pop()
        if not slot:
            yield
            return
        self._pack(self._memory, slot, next(self._serials), *source)
        try:
            yield
        finally:
            with suppress(TypeError, ValueError):  # the worker has closed the page while the job was running
                self._pack(self._memory, slot, 0, 0, 0, 0)
            self._free_slots.append(slot)

    def __enter__(self) -> None:
        """Start a batch of requests."""

    def __exit__(self, failure: type[BaseException] | None, *_: object) -> None:
        """End the batch. After an exception the process exits, so the request stays recorded."""
        if failure is None:
            self.leave()

    def leave(self) -> None:
        """Record the end of the request."""
        self._pack(self._memory, 0, 0, 0, 0, 0)

    def descriptors_closed(self) -> bool:
        """Whether a plugin has closed file descriptors that it does not own, including the page's."""
        try:
            self._memory.size()  # uses the descriptor of the page
        except OSError:
            return True
        return False

    def step(self) -> None:
        """Record that the worker's event loop has completed a turn."""
        self._steps += 1
        _PROGRESS.pack_into(self._memory, _PROGRESS_AT, self._steps)

    def set_watched(self, is_watched: bool) -> None:
        """Whether the gossip process should end this worker if it stops calling `step`."""
        self._memory[_WATCHED_AT] = is_watched

    def has_lease(self, grant: int) -> bool:
        """Whether the read lease is valid, so that no other worker can have committed since this grant.

        Call this after executing a turn: a lease that is valid then covers all reads of the turn.
        """
        lease_grant, end, checksum = _LEASE.unpack_from(self._memory, _LEASE_AT)
        is_valid = lease_grant == grant and _checksum(lease_grant, end) == checksum
        return is_valid and boot_clock_ns() < int(end)

    def close(self) -> None:
        """Mark the worker as idle and unmap the page, on a graceful shutdown."""
        self.leave()
        self.leave_handlers()
        self._memory.close()


class ActivityReader:
    """The gossip process's side of the page."""

    def __init__(self, path: Path) -> None:
        self._memory = _map(path, os.O_RDWR | os.O_CREAT)

    @property
    def source(self) -> Source | None:
        """What is to blame if the worker has crashed; None if nothing was running."""
        return _blamed_for_crash(self._memory)

    @property
    def hanging(self) -> Source | None:
        """The source of the running request, callback or background job that started last."""
        serial, *source = max(_SLOT.unpack_from(self._memory, slot) for slot in _SLOTS_AT)
        return (source[0], source[1], source[2]) if serial else None

    @property
    def progress(self) -> int:
        """A number that changes while the worker's loop is running."""
        return int(_PROGRESS.unpack_from(self._memory, _PROGRESS_AT)[0])

    @property
    def pid(self) -> int:
        """The worker that has last opened the page, or 0."""
        return int(_OWNER.unpack_from(self._memory, _OWNER_AT)[0])

    def forget(self) -> None:
        """Mark all slots as idle after a crash was reported. Their sources stay for `unfinished_handler`."""
        for slot in _SLOTS_AT:
            _PROGRESS.pack_into(self._memory, slot, 0)

    def set_lease(self, grant: int, until: float) -> None:
        """Allow the worker with this grant to answer reads until `until`, in seconds of the boot clock."""
        end = min(int(max(until, 0.0) * _NS_PER_S), _UINT64_MAX) if until < inf else _UINT64_MAX
        _LEASE.pack_into(self._memory, _LEASE_AT, grant, end, _checksum(grant, end))

    def close(self) -> None:
        """Unmap the page."""
        self._memory.close()


def _blamed_for_crash(page: bytes | mmap.mmap) -> Source | None:
    request, *handlers = (_SLOT.unpack_from(page, slot) for slot in _SLOTS_AT)
    serial, first, second, third = max(request, *(each for each in handlers if not each[1] & ONLY_HANGS))
    return (first, second, third) if serial else None


def unfinished_handler(path: Path, pid: int | None = None) -> Source | None:
    """Return a handler or background job that was running when a page's worker exited, if it had this pid."""
    try:
        page = path.read_bytes().ljust(_SIZE, b"\0")
    except OSError:
        return None
    if pid not in (None, _OWNER.unpack_from(page, _OWNER_AT)[0]):
        return None
    sources = (_SLOT.unpack_from(page, slot)[1:] for slot in _SLOTS_AT[1:])
    return next(filter(any, sources), None)


def _checksum(grant: int, end: int) -> int:
    """Detects a mixture of the bytes of two leases, except with a probability of 2^-64."""
    return (grant * 0x9E3779B97F4A7C15 + end * 0xC2B2AE3D27D4EB4F + 1) & _UINT64_MAX


def revoke_leases(pages_dir: Path) -> None:
    """Revoke the leases that a previous gossip process gave to workers that are still running."""
    for path in pages_dir.glob("w-*.running"):
        reader = ActivityReader(path)
        reader.set_lease(0, 0.0)
        reader.close()


def activity_page_path(pages_dir: Path, group: int) -> Path:
    """The file of the page for a node's worker of this group."""
    return pages_dir / f"w-{group}.running"


def watched_workers(pages_dir: Path, skipped: Container[int]) -> dict[int, tuple[int, int]]:
    """The pid and progress counter of each live worker that asks to be watched, by group."""
    workers = {}
    for path in pages_dir.glob("w-*.running"):
        with suppress(OSError, ValueError):
            if (group := int(path.stem.removeprefix("w-"))) not in skipped:
                page = path.read_bytes().ljust(_SIZE, b"\0")
                pid, started, kernel = _OWNER.unpack_from(page, _OWNER_AT)
                if page[_WATCHED_AT] and _is_alive(pid, started, kernel):
                    workers[group] = pid, _PROGRESS.unpack_from(page, _PROGRESS_AT)[0]
    return workers


def _is_alive(pid: int, started: int, kernel: bytes) -> bool:
    return kernel.rstrip(b"\0") == boot_id().encode() and started_at(pid) == started


def read_crash(path: Path, group: int) -> WorkerCrash | None:
    """Return the crash recorded in a page; None if no request was running or its worker may be alive."""
    page = path.read_bytes().ljust(_SIZE, b"\0")
    source = _blamed_for_crash(page)
    pid, started, kernel = _OWNER.unpack_from(page, _OWNER_AT)
    if source is None or not pid or _is_alive(pid, started, kernel):
        return None
    owner = page[_OWNER_AT : _OWNER_AT + _OWNER.size]
    worker = int.from_bytes(blake2b(owner, digest_size=8).digest(), "big") >> 1
    return WorkerCrash(group, source, worker)


def map_native_slots(path: Path) -> memoryview:
    """Map the slot of the running callback and, after it, the one that a crashing native thread fills."""
    return memoryview(_map(path, os.O_RDWR | os.O_CREAT))[_CALLBACK_AT : _JOBS_AT.start]


def _map(path: Path, flags: int) -> mmap.mmap:
    descriptor = open_descriptor(path, flags)
    try:
        allocate(descriptor, _SIZE)  # a write to a sparse mapping raises SIGBUS when the disk is full
        return mmap.mmap(descriptor, _SIZE)
    finally:
        os.close(descriptor)
