"""How far the log of a stopped node reaches, for `cs-cluster dump`."""

from __future__ import annotations

from pathlib import Path

from gossip.wal.heads import stored_heads
from tests.support.wal import START, G, append, reopened


def test_the_last_op_of_each_group_is_read_and_nothing_is_changed(tmp_path: Path) -> None:
    assert stored_heads(tmp_path) == {}
    files = reopened(tmp_path).files
    files.append((*START, append(1), append(2)), sync=False)
    files.close(clean=True)
    before = {path.name: path.read_bytes() for path in tmp_path.glob("*.wal")}
    assert stored_heads(tmp_path)[G][2] == 2
    assert {path.name: path.read_bytes() for path in tmp_path.glob("*.wal")} == before
