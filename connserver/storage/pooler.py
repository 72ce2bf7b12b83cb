"""Refuses connection poolers that let several clients share a session.

Timeouts and the ownership lock belong to a session, and `pg_dump` leaves its own without a search path. The
only thing that may use such a pooler is a cluster that already does, because refusing would stop the game.
"""

from __future__ import annotations

import time
from contextlib import suppress
from typing import Final

import psycopg

from connserver.errors import StorageError
from connserver.storage.connection import BoundedConnection, Bounds, connect, describe_dsn, storage_errors

ROUNDS: Final = 3
"""In a busy pool, two clients can keep their sessions for a while by chance."""
WAIT_S: Final = 2.0
"""How long the second client waits for a session."""


class SharedSessions(StorageError):
    """The DSN leads to a connection pooler in transaction or statement mode."""


def refuse_shared_sessions(dsn: str) -> None:
    """Raise SharedSessions for such a pooler, and StorageError if the database does not answer."""
    with connect(dsn, "check", Bounds()) as first, storage_errors(dsn):
        own = _sessions(first)
        if own == {first.info.backend_pid}:
            return  # a pooler would have announced a made-up pid
        others: set[int] = set()
        # A second client that gets no session proves nothing: the first may have the last one of the pool.
        with suppress(StorageError, psycopg.Error), connect(dsn, "check", None) as second:
            for _ in range(ROUNDS):
                second.give_up_at = time.monotonic() + WAIT_S
                others |= _sessions(second)
                own |= _sessions(first)
        first.give_up_at = time.monotonic() + WAIT_S  # a session of its own answers even if the pool is full
        own |= _sessions(first)
    if len(own) > 1 or len(others) > 1 or own == others:
        raise SharedSessions(
            f"PostgreSQL ({describe_dsn(dsn)}) is behind a connection pooler in transaction or statement "
            "mode, where locks fail and a backup stops the archive; put the database's direct address in "
            "[storage] dsn, or set the pooler to session mode"
        )


def _sessions(connection: BoundedConnection) -> set[int]:
    """The pids of the sessions that run two transactions in a row. They differ in a round-robin pool."""
    return {pid for _ in range(2) for (pid,) in connection.execute("SELECT pg_backend_pid()")}
