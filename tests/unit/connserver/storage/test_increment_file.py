"""The file format of increments."""

from __future__ import annotations

import random

import pytest

from connserver.storage.increment_file import (
    DamagedFile,
    Header,
    merge_increments,
    read_increment,
    write_increment,
)


def write(path, number, rows):
    with path.open("wb") as stream:
        write_increment(stream, Header("chain", number, number + 1, {}), rows)
    return path


def test_merging_more_files_than_may_be_open_keeps_the_last_row_of_each_object(tmp_path):
    chance, latest, files = random.Random(1), {}, []
    for number in range(150):
        oids = sorted(chance.sample(range(-300, 300), chance.randrange(9)))
        rows = [(oid, "kind", number, chance.choice([None, b"", chance.randbytes(9)])) for oid in oids]
        rows += [(999, "large", 1, bytes(3 << 20))] if number == 99 else []
        latest.update((row[0], row) for row in rows)
        files.append(write(tmp_path / str(number), number, rows))
    with (tmp_path / "merged").open("wb") as stream:
        merge_increments(stream, files, tmp_path)
    header, rows = read_increment(tmp_path / "merged")
    assert (header.first, header.last, [*rows]) == (0, 150, sorted(latest.values()))
    assert len([*tmp_path.iterdir()]) == 151


def test_every_truncation_and_every_changed_byte_is_noticed(tmp_path):
    file = write(tmp_path / "step", 1, [(oid, "kind", 1, b"gold %d" % oid) for oid in range(20)])
    intact = file.read_bytes()
    for at in range(10, len(intact)):  # gzip's own header has no data
        for damaged in (intact[:at], intact[:at] + bytes([intact[at] ^ 0xFF]) + intact[at + 1 :]):
            file.write_bytes(damaged)
            with pytest.raises(DamagedFile):
                list(read_increment(file)[1])
