"""Error messages about connections to PostgreSQL: helpful, and without secrets."""

from __future__ import annotations

import os
import ssl

import psycopg
import pytest

from connserver.errors import StorageError
from connserver.storage.connection import (
    CONNECTION_OPTIONS,
    ERROR_CHARS,
    Bounds,
    _resolve_hosts,
    connect,
    connection_options,
    describe,
    describe_dsn,
    use_system_certificates,
)
from connserver.util.resolver import RESOLVER

SECRET = "tops3cret"
KNOWN = {"db.test": ("10.0.0.1", "fd00::1"), "10.0.0.2": ("10.0.0.2",)}


@pytest.mark.parametrize(
    ("dsn", "expected"),
    [
        (f"postgresql://me:{SECRET}@db.example:6432/games", "db.example port 6432, database games"),
        (f"host=a,b user=me password={SECRET}", "a,b port 5432, database me"),
        ("host='/tmp/a b' dbname=x", "/tmp/a b port 5432, database x"),
        ("", "local socket port 5432, database default"),
    ],
)
def test_a_dsn_is_described_by_host_port_and_database(dsn: str, expected: str) -> None:
    assert describe_dsn(dsn) == expected


@pytest.mark.parametrize(
    "dsn",
    [
        f"host=db password={SECRET} {SECRET}",
        f"postgresql://me:x@{SECRET}@db/games",
        f"postgresql://me:{SECRET}@[db",
        f"postgresql://me:{SECRET}/word@db/games",
        f"{SECRET}",
    ],
)
def test_a_dsn_that_cannot_be_read_is_not_repeated(dsn: str) -> None:
    with pytest.raises(StorageError) as error:
        connect(dsn, "test", Bounds())
    assert SECRET not in str(error.value)
    assert error.value.__cause__ is None
    assert error.value.__context__ is None or error.value.__suppress_context__
    assert "dsn" in str(error.value)


def test_psycopg_uses_the_system_certificate_authorities(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.setenv(name, "")  # so that it is restored
        monkeypatch.delenv(name)
    found = ssl.get_default_verify_paths()
    use_system_certificates()
    assert (os.environ.get("SSL_CERT_FILE"), os.environ.get("SSL_CERT_DIR")) == (found.cafile, found.capath)
    monkeypatch.setenv("SSL_CERT_FILE", "/own.pem")
    use_system_certificates()
    assert os.environ["SSL_CERT_FILE"] == "/own.pem"


def test_an_unreachable_server_is_an_error() -> None:
    dsn = f"host=/nonexistent/folder user=me password={SECRET} dbname=games"
    with pytest.raises(StorageError, match="cannot be reached") as error:
        connect(dsn, "test", Bounds())
    assert SECRET not in str(error.value)
    assert "/nonexistent/folder" in str(error.value)


def test_an_error_is_one_bounded_line() -> None:
    text = describe(psycopg.OperationalError("first\nsecond " + "x" * 1000))
    assert text.startswith("first second x")
    assert len(text) == ERROR_CHARS
    assert describe(ValueError()) == "ValueError"


def test_every_wait_is_bounded_on_the_server_too() -> None:
    settings = Bounds(statement_ms=1, lock_ms=2, idle_in_transaction_ms=3, transaction_ms=4).settings()
    for setting in (
        "statement_timeout = 1",
        "lock_timeout = 2",
        "idle_in_transaction_session_timeout = 3",
        "set_config('transaction_timeout', '4', false)",
    ):
        assert setting in settings
    assert {"connect_timeout", "keepalives", "tcp_user_timeout"} <= set(CONNECTION_OPTIONS)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"host": "db.test"}, "db.test,db.test 10.0.0.1,fd00::1 ,"),
        ({"host": "db.test,10.0.0.2", "port": 6}, "db.test,db.test,10.0.0.2 10.0.0.1,fd00::1,10.0.0.2 6,6,6"),
        ({"host": "gone.test,10.0.0.2,/run", "port": "6,7,8"}, "10.0.0.2,/run 10.0.0.2, 7,8"),
        ({"host": "/run"}, ""),
        ({}, ""),
        ({"host": "db.test", "hostaddr": "10.0.0.9"}, ""),
    ],
)
def test_names_of_hosts_are_looked_up_within_a_time_limit(
    monkeypatch: pytest.MonkeyPatch, options: dict[str, object], expected: str
) -> None:
    monkeypatch.setattr(RESOLVER, "find", lambda host: KNOWN.get(host, ()))
    assert " ".join(_resolve_hosts(options).values()) == expected


def test_an_unresolvable_host_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RESOLVER, "find", lambda host: ())
    with pytest.raises(StorageError, match=r"gone\.test cannot be resolved; check /etc/hosts"):
        connect("host=gone.test", "test", Bounds())


VERIFIED = {"sslmode": "verify-full", "sslrootcert": "system"}


@pytest.mark.parametrize(
    ("dsn", "variables", "expected"),
    [
        ("postgresql://db.test/game", {}, VERIFIED),
        ("host=localhost,db.test", {}, VERIFIED),
        ("host=localhost hostaddr=192.0.2.1", {}, VERIFIED),
        ("dbname=game", {"PGHOST": "db.test"}, VERIFIED),
        ("service=plain", {}, VERIFIED),
        ("host=db.test", {"PGSSLROOTCERT": "ca.pem"}, {"sslmode": "verify-full"}),
        ("host=db.test sslrootcert=ca.pem", {}, {"sslmode": "verify-full", "sslrootcert": "ca.pem"}),
        ("host=db.test sslmode=prefer", {}, {"sslmode": "prefer"}),
        ("host=db.test", {"PGSSLMODE": "prefer"}, {}),
        ("service=chosen", {}, {}),
        ("host=localhost,::1,/run/postgresql", {}, {}),
        ("dbname=game", {}, {}),
    ],
)
@pytest.mark.posix("libpq reads its own copy of the environment on Windows")
def test_another_machine_is_verified_unless_a_mode_is_chosen(dsn, variables, expected, tmp_path, monkeypatch):
    (services := tmp_path / "services").write_text(
        "[plain]\nhost=db.test\n[chosen]\nhost=db.test\nsslmode=require\n"
    )
    for name, value in {"HOME": str(tmp_path), "PGSERVICEFILE": str(services), **variables}.items():
        monkeypatch.setenv(name, value)
    assert {key: value for key, value in connection_options(dsn).items() if key in VERIFIED} == expected
