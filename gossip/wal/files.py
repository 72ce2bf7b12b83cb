"""The write-ahead log on disk: a folder of segments, a marker that the log is complete, and reserved space.

Upholds rule 10 and the durability modes:

* The marker exists after a clean shutdown and, in `process` mode, while the log is at rest (idle and synced).
  In that mode, a log without the marker is not trusted after a reboot.
* An fsync error ends the process, because the kernel may have dropped the data, and a second fsync would not
  report that.
* A full disk still accepts the records of view changes while the reserved space lasts. After that, records
  wait in memory until there is space, and do not count as written.
* The log of another node or cluster is refused before anything in it is changed.
"""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from connserver import system
from connserver.cluster.feature_levels import KNOWN, LOG_FORMATS, at
from connserver.errors import ClusterError
from gossip.consensus.records import Boot, DurableNode, Record
from gossip.wal.diagnostics import NO_ROOM, advice, describe_damage, failure
from gossip.wal.encoding import (
    READABLE,
    SEGMENT_HEADER_BYTES,
    Restored,
    encode_record,
    lose_all,
    other_format,
    restore,
    segment_header,
    surviving_records,
)
from gossip.wal.tracker import COPY_BYTES, Tracker

SEGMENT_BYTES = 64 << 20
"""The size at which a segment is closed: small enough to be deleted soon, large enough to be rare."""
WRITE_BYTES = 1 << 20
"""Larger writes are split into chunks, because joining the bytes blocks all other threads."""
RESERVE_BYTES = 4 << 20
"""Space that is allocated in advance, so that a full disk still accepts the records of view changes."""
MARKER = "clean"
RESERVE = "reserve"
UNFINISHED = "unfinished"
"""This file exists while a damaged log is being replaced. If a start finds it, the log is not trusted."""
_UNREADABLE = b"\0" * SEGMENT_HEADER_BYTES  # no segment begins like this, so it is damage and not torn


@dataclass(frozen=True, slots=True)
class Opened:
    """An open log and what it contained. `problems`: descriptions for the operator."""

    files: WalFiles
    node: DurableNode
    problems: tuple[str, ...]


class WalFiles:
    """The segments of one node. Not thread-safe."""

    def __init__(self, folder: Path, power: bool, level: int) -> None:
        self.folder = folder
        self.power = power
        self.full = False
        self._waiting = bytearray()  # encoded records for which the disk has no space
        self.at_rest = False
        """Whether everything is synced and marked complete. The next write ends that."""
        self._descriptor = -1
        self._segment = self._format = 0
        self._next_format = at(level, LOG_FORMATS)
        self._size = 0
        self._sequence = 1
        self._tracker = Tracker(DurableNode(), {})
        self._folder_descriptor = system.open_directory(folder)
        try:
            system.lock_file(self._folder_descriptor, wait=False)
        except OSError:
            os.close(self._folder_descriptor)
            raise ClusterError(f"{folder} is in use by another gossip process: stop that one first") from None

    @classmethod
    def open(cls, folder: Path, boot: Boot, level: int = KNOWN) -> Opened:
        """Read the log, and prepare it to be appended to.

        ClusterError if the folder is in use, of another node or format, or cannot be read or written.
        """
        try:
            system.make_private_directory(folder)
            files = cls(folder, boot.power, level)
            try:
                return files._open(boot)
            except BaseException:
                files._close_descriptors()
                raise
        except OSError as error:
            raise ClusterError(f"{folder} cannot be used: {failure(error)}. {advice(error)}") from None

    def _open(self, boot: Boot) -> Opened:
        paths = _segments(self.folder)
        self._refuse_formats(paths)
        restored = restore((number, _bytes_of(path)) for number, path in paths)
        node = restored.node
        damage = list(restored.damage)
        self._format = restored.last_format
        self._next_format = max(self._next_format, self._format)
        self._refuse_others(node.boot, boot)
        marker = self.folder / MARKER
        clean = marker.exists()
        unfinished = (self.folder / UNFINISHED).exists()
        if unfinished:
            damage.append("an earlier start was interrupted while it moved a damaged log away")
        elif not clean and _has_lost_page_cache(node.boot, boot):
            damage.append("the machine went down without a clean stop in durability mode `process`")
        if len(damage) > len(restored.damage):
            knew_all = not (unfinished or node.damaged)
            lose_all(node)
            if knew_all:  # the first records of a group are always synced: a group without them is new
                node.damaged = False
        problems: tuple[str, ...] = ()
        if damage:
            aside = self._set_aside(paths)
            self._start_new_log(node, restored.next_segment, restored.next_sequence)
            problems = (describe_damage(damage, node, aside),)
        else:
            self._resume(paths, restored, rewrite=not clean)
        self._make_reserve()
        self.append((boot,), sync=clean)
        if clean:  # after the boot record, or a crash in between would look like a power failure
            self._refuse_full_disk()
            system.remove_file(marker)
            self._sync_folder()
        return Opened(self, node, problems)

    def _refuse_formats(self, paths: list[tuple[int, Path]]) -> None:
        for number, path in paths:
            other = other_format(_header_of(path))
            if other:
                raise ClusterError(
                    f"{self.folder / _name(number)} has format {other}, and this version reads {READABLE[0]} "
                    f"to {READABLE[-1]}: start the node with the version that wrote it. Or, while its peers "
                    "run, move the directory away: the node then recovers from them"
                )

    def _refuse_others(self, stored: Boot | None, ours: Boot) -> None:
        if stored is not None and (stored.cluster, stored.node) != (ours.cluster, ours.node):
            raise ClusterError(
                f"{self.folder} holds the log of node {stored.node} of cluster {stored.cluster}, and this is "
                f"node {ours.node} of cluster {ours.cluster}: start it with its own --state-dir. Or, while "
                "its peers run, move the directory away: the node then recovers from them"
            )

    def _resume(self, paths: list[tuple[int, Path]], restored: Restored, *, rewrite: bool) -> None:
        """Append to the last segment, or start a new one.

        A new segment is also needed if the last one's checkpoint was cut off. The missing part exists only in
        older segments, which are deleted as soon as their entries are not needed.
        """
        self._tracker = Tracker(restored.node, restored.highest)
        self._sequence = restored.next_sequence
        if paths and restored.last_good_bytes >= SEGMENT_HEADER_BYTES:
            self._reopen_segment(paths[-1][0], paths[-1][1], restored.last_good_bytes, rewrite=rewrite)
            if not restored.last_has_checkpoint:
                self._roll(self._segment + 1)
            return
        if paths:
            system.remove_file(paths[-1][1])  # not even its header is complete
        restored.highest.pop(restored.next_segment - 1, None)
        self._roll(paths[-1][0] if paths else 1)

    # --- writing ---

    def append(self, records: tuple[Record, ...], sync: bool) -> None:
        """Append records, and sync them if the mode or `sync` requires it. `is_written` says if they fit."""
        if self.at_rest:  # first, or a power failure after the write would not be noticed
            system.remove_file(self.folder / MARKER, missing_ok=True)
            self._sync_folder()
            self.at_rest = False
        if self.is_at_segment_end and not self.full:
            self._roll(self._segment + 1)
        written = self._write_records(records)
        if self._tracker.copies and self._room() > 4 * RESERVE_BYTES:
            self._write_records(self._tracker.next_copies(max(written, COPY_BYTES)))
        if self.power or sync:
            system.fdatasync(self._descriptor)
        if self.is_written:
            self._remove_segments()

    def append_only(self, records: tuple[Record, ...]) -> bool:
        """Append records with a single write into the page cache, without anything that may take long.

        Not in `power` mode, at rest, or at the end of a segment. Returns whether old segments can be deleted
        or have entries to copy, which the next `append` does.
        """
        assert not self.power and not self.at_rest and not self.is_at_segment_end
        self._write_records(records)
        return self._tracker.copies or bool(self._tracker.removable())

    @property
    def next_sequence(self) -> int:
        """The number of the next record."""
        return self._sequence

    @property
    def is_at_segment_end(self) -> bool:
        """Whether the next write begins a new segment, which takes longer."""
        return self._size >= SEGMENT_BYTES or self._format != self._next_format

    def use(self, level: int) -> None:
        """Adopt the format of a feature level. If it is newer, the next record starts a new segment.

        The format never decreases, because each segment starts with a checkpoint of the current state.
        """
        self._next_format = max(at(level, LOG_FORMATS), self._format)

    def _remove_segments(self) -> None:
        for segment in self._tracker.removable():
            system.remove_file(self.folder / _name(segment), missing_ok=True)
            self._tracker.forget(segment)

    def _write_records(self, records: Sequence[Record]) -> int:
        """Encode and write records, and return their size in bytes."""
        parts = []
        size = 0
        before = self._size
        for record in records:
            parts.append(encode_record(record, self._sequence))
            self._sequence += 1
            self._tracker.note(record)
            size += len(parts[-1])
            if size >= WRITE_BYTES:
                self._write(b"".join(parts))
                parts = []
                size = 0
        self._write(b"".join(parts))
        return self._size - before

    @property
    def is_written(self) -> bool:
        """Whether all records that were appended are in the file. If not, the disk is full."""
        return not self._waiting

    def _write(self, data: bytes) -> None:
        """Write `data`, or keep it until the disk has space."""
        if not self._waiting:  # or it would overtake earlier records
            if self._try_write(data):
                return
            had_reserve = self._free_reserve()
            if had_reserve and self._try_write(data):
                return
        self._waiting += data

    def _refuse_full_disk(self) -> None:
        """OSError if not all that was appended is on disk."""
        if not self.is_written:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def _try_write(self, data: bytes | bytearray) -> bool:
        """Write `data`. Returns False, having written nothing, if the disk has no space for it."""
        try:
            self._write_all(data)
        except OSError as error:
            if error.errno not in NO_ROOM:
                raise
            self.full = True
            os.ftruncate(self._descriptor, self._size)
            return False
        self._size += len(data)
        return True

    def _free_reserve(self) -> bool:
        """Delete the reserve; returns whether there was one."""
        try:
            system.remove_file(self.folder / RESERVE)
        except FileNotFoundError:
            return False
        return True

    def _write_all(self, data: bytes | bytearray) -> None:
        view = memoryview(data)
        at = self._size
        while view:
            count = system.pwrite(self._descriptor, view, at)
            view = view[count:]
            at = at + count

    def retry_full_disk(self) -> None:
        """Retry the records that are waiting for space, and restore the reserve if there is enough room."""
        if self._waiting:
            if not self._try_write(self._waiting):
                return
            self._waiting = bytearray()
            system.fdatasync(self._descriptor)
        if self.full and self._room() > 4 * RESERVE_BYTES:
            self._make_reserve()

    def _room(self) -> int:
        """Free bytes of the disk, without the reserve."""
        return shutil.disk_usage(self.folder).free

    def rest(self) -> None:
        """Sync everything and mark the log as complete, so that a power failure loses nothing until the next
        write."""
        system.fdatasync(self._descriptor)
        self._mark_clean()
        self.at_rest = True

    def close(self, clean: bool) -> None:
        """After a `clean` stop everything is synced, and a marker says so."""
        try:
            if clean and self.is_written:
                system.fdatasync(self._descriptor)
                self._mark_clean()
        finally:
            self._close_descriptors()

    def _mark_clean(self) -> None:
        try:
            with (self.folder / MARKER).open("wb") as marker:
                system.fsync(marker.fileno())
        except OSError as error:
            if error.errno not in NO_ROOM:
                raise
            # No space: the log does not count as complete.
            system.remove_file(self.folder / MARKER, missing_ok=True)
        self._sync_folder()

    def _close_descriptors(self) -> None:
        for descriptor in (self._descriptor, self._folder_descriptor):
            if descriptor >= 0:
                os.close(descriptor)
        self._descriptor = self._folder_descriptor = -1

    # --- segments ---

    def _reopen_segment(self, number: int, path: Path, good_bytes: int, *, rewrite: bool) -> None:
        """Open a segment for appending.

        `rewrite` is for when the previous process may have ended with an fsync error. That can leave bytes
        that are readable but that no later fdatasync would write, so the whole segment is written again.
        """
        self._segment, self._size = number, good_bytes
        self._descriptor = system.open_descriptor(path, os.O_RDWR)
        if rewrite:
            self._size = 0
            self._write_all(path.read_bytes()[:good_bytes])
            self._size = good_bytes
        if path.stat().st_size != good_bytes:
            os.ftruncate(self._descriptor, good_bytes)  # a torn record: it was never reported as written
            system.fsync(self._descriptor)

    def _roll(self, number: int) -> None:
        """Start a new segment. The previous one is synced first, so that only the last segment can be torn.

        If the disk has no space for another file, the current segment is continued.
        """
        before = self._descriptor
        if before >= 0:
            system.fdatasync(before)
        flags = os.O_RDWR | os.O_CREAT | os.O_TRUNC
        try:
            self._descriptor = system.open_descriptor(self.folder / _name(number), flags)
        except OSError as error:
            if error.errno not in NO_ROOM or before < 0:
                raise
            self.full = True
            return
        if before >= 0:
            os.close(before)
        self._segment, self._size, self._format = number, 0, self._next_format
        head = self._tracker.begin(number, SEGMENT_BYTES, self._room())
        self._write(segment_header(number, self._format))
        self._write_records(head)
        system.fdatasync(self._descriptor)
        self._sync_folder()

    def _set_aside(self, paths: list[tuple[int, Path]]) -> Path:
        """Move a damaged log away, for the operator. It is never read again."""
        with (self.folder / UNFINISHED).open("wb") as unfinished:
            system.fsync(unfinished.fileno())
        self._sync_folder()
        number = 1
        while (self.folder / f"damaged-{number}").exists():
            number += 1
        aside = self.folder / f"damaged-{number}"
        system.make_private_directory(aside)
        for _, path in paths:
            system.replace(path, aside / path.name)
        self._sync_folder()
        return aside

    def _start_new_log(self, node: DurableNode, segment: int, sequence: int) -> None:
        """Write what survived into a new log. If the process crashes meanwhile, UNFINISHED is still there."""
        self._tracker = Tracker(DurableNode(), {})
        self._sequence = sequence
        self._roll(segment)
        self._write_records(surviving_records(node))
        self._refuse_full_disk()
        system.fdatasync(self._descriptor)
        system.remove_file(self.folder / UNFINISHED)
        self._sync_folder()

    # --- the disk ---

    def _make_reserve(self) -> None:
        path = self.folder / RESERVE
        try:
            with path.open("ab") as reserve:  # append mode keeps what an earlier process reserved
                system.allocate(reserve.fileno(), RESERVE_BYTES)
        except OSError as error:
            if error.errno not in NO_ROOM:
                raise
            system.remove_file(path, missing_ok=True)  # free the part that was allocated
            self.full = True
            return
        self.full = False

    def _sync_folder(self) -> None:
        system.sync_directory(self.folder, self._folder_descriptor)


def _has_lost_page_cache(previous: Boot | None, current: Boot) -> bool:
    """Whether the machine has rebooted since a process wrote this log without syncing each record."""
    if previous is None or previous.power:
        return False
    return previous.boot_id != current.boot_id


def stored_heads(
    folder: Path, counts: Callable[[bytes], bool] | None = None
) -> dict[int, tuple[int, int, int]]:
    """Read a stopped node's log without changing it: (era, log_view, head) of each group that has entries.

    With `counts`, the head is the last entry whose payload it accepts, or 0.
    """
    node = restore((number, path.read_bytes()) for number, path in _segments(folder)).node
    heads = {}
    for group, log in node.groups.items():
        if not log.head:
            continue
        head = log.head
        if counts is not None:
            head = max((op for op, entry in log.entries.items() if counts(entry.payload)), default=0)
        heads[int(group)] = log.era, log.log_view, head
    return heads


def _segments(folder: Path) -> list[tuple[int, Path]]:
    paths = folder.glob("????????????.wal")
    return sorted((int(path.stem), path) for path in paths if path.stem.isdecimal())


def _name(segment: int) -> str:
    return f"{segment:012d}.wal"


def _header_of(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(SEGMENT_HEADER_BYTES)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return _UNREADABLE


def _bytes_of(path: Path) -> bytes:
    """Read a segment. One that the disk cannot read counts as damaged."""
    try:
        return path.read_bytes()
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return _UNREADABLE
