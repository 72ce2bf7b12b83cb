"""The rows of a backup become images, and a malformed one is reported."""

from __future__ import annotations

from pathlib import Path

import pytest

from connserver.admin.backup.images import stored_images
from connserver.admin.operations import ignore
from connserver.cluster.messages import Image
from connserver.errors import StorageError
from connserver.storage.backup_file import BackupFile, Table

COLUMNS = ("oid", "kind", "schema", "data")


@pytest.fixture
def read(monkeypatch):
    def read_rows(*, newer=(), objects=(), kinds=None):
        tables = [
            Table("public", "newer", ("round", *COLUMNS), iter(newer)),
            Table("public", "objects", COLUMNS, iter(objects)),
        ]
        monkeypatch.setattr(BackupFile, "tables", lambda *_: tables)
        backup = BackupFile(Path("game.backup"), Path(), "public", "game", 1, "0004", 1)
        return list(stored_images(backup, ignore, kinds))

    return read_rows


def test_rounds_deletions_escapes_and_negative_ids_are_decoded(read):
    newer = [b"3\t7\tpet\t1\t\\N\n"]
    objects = [b"-1\t\\\\x\\tb\t2\t\\\\x00ff\n", b"8\tpet\t1\t\\\\\\\\x41\n"]
    assert read(newer=newer, objects=objects) == [
        (Image(7, "pet", 1, None), 3),
        (Image(2**64 - 1, "\\x\tb", 2, b"\x00\xff"), 0),
        (Image(8, "pet", 1, b"\\x41"), 0),
    ]


def test_only_the_requested_kinds_are_returned(read):
    objects = [b"7\tpet\t1\t\\\\x80\n", b"8\tbox\t1\t\\\\x80\n"]
    assert read(objects=objects, kinds=["box"]) == [(Image(8, "box", 1, b"\x80"), 0)]


@pytest.mark.parametrize(
    "row",
    [
        b"7\tpet\t1\n",
        b"7\tpet\t1\t\\\\x80\t8\tpet\t1\t\\\\x80\n",
        b"x\tpet\t1\t\\\\x80\n",
        b"7\tpe\xff\t1\t\\\\x80\n",
        b"7\tpet\t1\t\\\\x8\n",
        b"7\tpet\t1\t\\\\x8g\n",
    ],
)
def test_a_malformed_row_is_reported_as_damage(read, row):
    with pytest.raises(StorageError, match="is damaged: a row of its table objects"):
        read(objects=[row])
