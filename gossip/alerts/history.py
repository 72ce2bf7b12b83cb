"""The alert about a change history that has not followed the archive to another machine. No I/O."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Final

from connserver.cluster.messages import ArchiveReplacement
from connserver.storage.replacement import FIRST_GENERATION, HISTORY_WAIT_S
from gossip.alerts.registry import Alert
from gossip.membership.cluster_state import ClusterState

NOTICE_S: Final = 3_600
"""How long after the move an alert reports a history that is lost."""


def history_alerts(cluster: ClusterState, archive: ArchiveReplacement, unix_time: float) -> Iterator[Alert]:
    """Follows what the holder finds in its database, because a planned copy can fail."""
    start = _history_start(cluster)
    database = cluster.holder_usage.database
    sources = [node for node in archive.former_holders if node in cluster.states]
    if database and database.is_history_awaited and sources:
        step = f"It is being copied; see `cs-cluster logs --process storage` on {' and '.join(sources)}"
        if len(archive.former_holders) == 1:
            step += ". If that keeps failing, give it up: move storage/replaced-* out of the state directory"
        if absent := [node for node in sources if node not in cluster.alive]:
            deadline = _format(archive.since + HISTORY_WAIT_S)
            step = f"Start {' and '.join(absent)} with its disk before {deadline}, and it is copied back"
        text = (
            f"The change history before {_format(start)} is still on {' or '.join(sources)}. {step}. Until "
            "then, `undo` cannot reach it, and erasures wait for it."
        )
        yield Alert("history-left-behind", "storage", text)
        return
    is_lost = archive.generation > FIRST_GENERATION and start >= archive.since
    if is_lost and abs(unix_time - archive.since) < NOTICE_S:
        text = (
            f"The archive has moved to {archive.node} without the change history. Changes before "
            f"{_format(start)} can no longer be undone. Keep the former machine's disk to read them."
        )
        yield Alert("history-left-behind", "storage", text)


def _history_start(cluster: ClusterState) -> float:
    database = cluster.holder_usage.database
    if database and database.history_since is not None:
        return database.history_since
    return 0.0


def _format(unix_time: float) -> str:
    return f"{datetime.fromtimestamp(unix_time, UTC):%Y-%m-%d %H:%M} UTC"
