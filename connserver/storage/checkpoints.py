"""Checkpoints: copies of a group's state on a node's disk, for a start without the archive.

A checkpoint is the file `checkpoints/GROUP-ERA-OP` in the node's directory. It is a gzip stream of batches of
images, each after its length in four bytes. With the log after OP, it restores the group.
"""

from __future__ import annotations

import errno
import gzip
import re
import shutil
import zlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from connserver import system
from connserver.cluster.messages import Image
from connserver.protocol.records import pack_record
from connserver.runtime.free_space import MIN_FREE_BYTES
from connserver.util.files import make_directory, rename_file, replacing

FOLDER: Final = "checkpoints"
LENGTH_BYTES: Final = 4
IMAGE_HEADER_BYTES: Final = 20
"""What an image typically takes besides its data."""
RESERVED_BYTES: Final = 8 * MIN_FREE_BYTES
"""A checkpoint leaves this much of the disk to the log."""


class Checkpoint(NamedTuple):
    """The state of `group` after `op` of `era`, in the directory of a node. Methods raise OSError."""

    node_dir: Path
    group: int
    era: int
    op: int

    @property
    def path(self) -> Path:
        return self.node_dir / FOLDER / f"{self.group}-{self.era}-{self.op}"

    def write(self, batches: Iterable[list[Image]]) -> None:
        """Create the file atomically and durably."""
        make_directory(self.path.parent, 0o700)
        with replacing(self.path) as file, gzip.GzipFile("", "wb", 1, file) as stream:
            for data in (pack_record(tuple(images)) for images in batches):
                if shutil.disk_usage(self.node_dir).free < RESERVED_BYTES + len(data):
                    raise OSError(errno.ENOSPC, "too little free disk space", str(self.path))
                stream.write(len(data).to_bytes(LENGTH_BYTES) + data)

    def read(self) -> Iterator[list[Image]]:
        """Yield the batches. Damage may show only after the last one; the file is then set aside."""
        try:
            with gzip.open(self.path) as stream:
                while length := stream.read(LENGTH_BYTES):
                    yield msgspec.msgpack.decode(stream.read(int.from_bytes(length)), type=list[Image])
                if not stream.tell():
                    raise EOFError("the file is empty")
        except (gzip.BadGzipFile, zlib.error, EOFError, msgspec.DecodeError) as error:
            rename_file(self.path, f"{self.path.name}.damaged")
            raise OSError(f"{self.path} is damaged: {error}") from error

    def fingerprint(self) -> tuple[int, ...]:
        """Return a value that changes with the file's content, or () if the file is gone."""
        try:
            stat = self.path.stat()
        except OSError:
            return ()
        return self.op, stat.st_size, stat.st_mtime_ns


def stored_checkpoints(node_dir: Path, group: int | None = None) -> list[Checkpoint]:
    """List a node's checkpoints of one group or of all, the newest of each group last."""
    names = (path.name for path in (node_dir / FOLDER).glob("*" if group is None else f"{group}-*"))
    matches = filter(None, (re.fullmatch(r"(\d+)-(\d+)-(\d+)", name) for name in names))
    return sorted(Checkpoint(node_dir, *map(int, match.groups())) for match in matches)


def remove_checkpoints(node_dir: Path, group: int, *, keep: Iterable[Checkpoint] = ()) -> None:
    """Delete a group's checkpoints, including those that a killed worker left unfinished."""
    folder = node_dir / FOLDER
    kept = {checkpoint.path for checkpoint in keep}
    for path in (*folder.glob(f"{group}-*"), *folder.glob(f".{group}-*")):
        if path not in kept:
            with suppress(OSError):
                system.remove_file(path)


def carry_into_era(node_dir: Path, group: int, old_era: int, era: int, head: int) -> None:
    """Keep a checkpoint valid in an era that continues this node's log, which ends at op `head`."""
    for checkpoint in stored_checkpoints(node_dir, group):
        if checkpoint.era == old_era and checkpoint.op <= head:
            rename_file(checkpoint.path, checkpoint._replace(era=era).path.name)
