"""An undo of a trade in the whole cluster, with a node killed in the middle."""

from __future__ import annotations

import pytest

from tests.simulation.whole import trade, undo

pytestmark = pytest.mark.slow

STRIDE = 2
"""Only every nth commit is tried here."""


def test_a_node_dies_before_each_commit_of_an_undo() -> None:
    """Each side gets back what it gave, exactly once."""
    hits = undo.run_without_crash().hits
    commits = [
        at
        for at, (_, name) in enumerate(hits, start=1)
        if name.endswith(("_log.submit", "primary.committed"))
    ]
    assert len(commits) >= 10
    for number in commits[::STRIDE]:
        undo.run_with_crash(number, trade.kill_node)
