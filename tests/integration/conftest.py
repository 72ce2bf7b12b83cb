"""One embedded PostgreSQL for the test session, with a new database for each test."""

from __future__ import annotations

import itertools
from collections.abc import Iterator

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from tests.support.cluster import cluster, fake_cluster
from tests.support.postgres import as_owner, running_server

__all__ = ["cluster", "fake_cluster", "postgres"]

_numbers = itertools.count(1)


@pytest.fixture(scope="session")
def _postgres_server(pytestconfig: pytest.Config) -> Iterator[str]:
    with running_server(pytestconfig) as server:
        yield server.dsn


@pytest.fixture
def postgres(_postgres_server: str, pytestconfig: pytest.Config) -> Iterator[str]:
    """The DSN of a new, empty database. With `--postgres`, its role is not a superuser."""
    name = f"test_{next(_numbers)}"
    with psycopg.connect(_postgres_server, autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {name}")
    dsn = make_conninfo(_postgres_server, dbname=name)
    yield as_owner(dsn) if pytestconfig.getoption("postgres") else dsn
    with psycopg.connect(_postgres_server, autocommit=True) as connection:
        connection.execute(f"DROP DATABASE {name} WITH (FORCE)")
