"""Faults of PostgreSQL. Requests must still be answered, and the archive must be complete afterwards."""

from __future__ import annotations

import time

import psycopg

from tests.failures.faults import FAULT_TIMEOUT_S, Fault, KillWorker
from tests.failures.nodes import World, until


class PostgresDown(Fault):
    """Kills PostgreSQL, and starts it again."""

    name = "postgres-down"
    hold_s = 3.0

    def __init__(self) -> None:
        super().__init__()
        self._answered = True

    def strike(self, world: World) -> None:
        world.database.kill()
        self._answered = world.database.answers()

    def heal(self, world: World) -> None:
        world.database.start()

    def why_ineffective(self, world: World) -> str:
        return "PostgreSQL answered" if self._answered else ""


class PostgresSilent(Fault):
    """Suspends PostgreSQL: connections are accepted, but no reply comes."""

    name = "postgres-silent"
    hold_s = 4.0

    def __init__(self) -> None:
        super().__init__()
        self._seen = False

    def strike(self, world: World) -> None:
        world.database.freeze()
        self._seen = until("trouble in status", lambda: _in_trouble(world), FAULT_TIMEOUT_S / 2)

    def heal(self, world: World) -> None:
        world.database.thaw()

    def why_ineffective(self, world: World) -> str:
        return "" if self._seen else "`status` never showed a problem of the storage"


class PostgresSlow(Fault):
    """Suspends PostgreSQL for 90 % of the time, so that each statement takes long."""

    name = "postgres-slow"
    hold_s = 0.1

    def __init__(self) -> None:
        super().__init__()
        self._early = self._never = 0

    def strike(self, world: World) -> None:
        with psycopg.connect(world.database.dsn, autocommit=True) as connection:
            for _ in range(8):
                world.database.freeze()
                connection.pgconn.send_query(b"SELECT 1")
                time.sleep(0.36)  # the fault itself
                self._early += _is_answered(connection)
                world.database.thaw()
                if not until("an answer", lambda: _is_answered(connection), FAULT_TIMEOUT_S):
                    self._never += 1
                    break
                while connection.pgconn.get_result() is not None:
                    pass
                time.sleep(0.04)

    def why_ineffective(self, world: World) -> str:
        if self._never:
            return "a statement was never answered"
        return f"{self._early} statements were answered during a stop" if self._early else ""


class PostgresDownKillWorker(KillWorker):
    """Kills PostgreSQL and then a primary's worker, which must be replaced without the archive."""

    name = "postgres-down-kill-worker"
    hold_s = 3.0

    def strike(self, world: World) -> None:
        world.database.kill()
        self._answered = world.database.answers()
        super().strike(world)

    def heal(self, world: World) -> None:
        world.database.start()

    def why_ineffective(self, world: World) -> str:
        return super().why_ineffective(world) or ("PostgreSQL answered" if self._answered else "")


def _is_answered(connection: psycopg.Connection) -> bool:
    """Whether the reply to the current statement has arrived; does not wait."""
    connection.pgconn.consume_input()
    return not connection.pgconn.is_busy()


def _in_trouble(world: World) -> bool:
    status = world.status()
    return status is not None and status["storage"]["state"] in ("lagging", "down")
