"""Connects to PostgreSQL, with a timeout on every statement and error messages without secrets.

Invariants: both the server and the client enforce timeouts, so a statement ends in time even if the server is
killed, suspended or unreachable. Before version 17 the server cannot limit a transaction's duration, so only
the client does; see `ownership.END_STALLED` for clients that are suspended. Error messages contain neither
passwords nor row values. A server on another machine must prove its identity, unless the operator has chosen
an `sslmode`.
"""

from __future__ import annotations

import os
import re
import ssl
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import PurePath
from typing import Final

import psycopg
from msgspec import Struct
from psycopg.abc import RV, PQGen
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from psycopg.pq import PGconn, TransactionStatus
from psycopg.rows import TupleRow

from connserver import system
from connserver.errors import DatabaseUnreachable, DatabaseUnverified, StorageError
from connserver.storage import loopback, network
from connserver.util.addresses import is_loopback
from connserver.util.resolver import RESOLVER, UNKNOWN_HOST

OLDEST_SERVER: Final = 15
"""The oldest major version of PostgreSQL that is supported. All versions get the same SQL."""
ERROR_CHARS = 300
"""The maximum length of an error message in a status line."""
CONNECT_TIMEOUT_S = 3
"""The timeout of one connection attempt to one host."""
GRACE_S = 2.0
"""How much longer than the server's statement timeout the client waits for a reply."""
CONNECTION_OPTIONS: Final[dict[str, str | int | None]] = {
    "keepalives": 1,
    "keepalives_idle": 5,
    "keepalives_interval": 2,
    "keepalives_count": 3,
    "tcp_user_timeout": 10_000,  # ms: notices a broken network also while data is being sent
    "target_session_attrs": "read-write",  # of several hosts, use the one that accepts writes
    "client_encoding": "UTF8",
    "connect_timeout": CONNECT_TIMEOUT_S,
}
"""Connection options; the DSN can override them."""
DETECT_LOST_CLIENTS: Final = (
    "SET tcp_keepalives_idle = 10; SET tcp_keepalives_interval = 5; SET tcp_keepalives_count = 3;"
    "SET tcp_user_timeout = 25000"
)
"""Makes the server end the session of an unreachable client within 30 s, which releases its locks. Behind a
connection pooler, the server's client is the pooler; see `Bounds.idle_ms`."""
OVERRIDE_DEFAULTS: Final = (
    "SET datestyle = ISO; SET intervalstyle = postgres; SET bytea_output = hex; SET extra_float_digits = 1"
)
"""Undoes settings of the server, database or role that would make values unreadable or inexact."""
PREFER_OWN_SCHEMA: Final = (
    "SELECT set_config('search_path', relnamespace::regnamespace || ', ' || current_setting('search_path'), "
    "false) FROM pg_class WHERE oid = to_regclass('connserver_schema') "
    "AND relnamespace::regnamespace::text <> quote_ident(current_schema())"
)
"""Puts the schema with the cluster's tables first in the search path. Otherwise a table such as `objects` in
another application's schema could hide the cluster's, and a migration would create new tables there."""
OWN_AUTHORITIES: Final = "~/.postgresql/root.crt"
"""libpq's default for `sslrootcert`."""
_UNVERIFIED: Final = re.compile("certificate|does not support SSL|host name must be specified")


class Bounds(Struct, frozen=True):
    """A session's timeouts in milliseconds. The server enforces them, and the client does after GRACE_S."""

    statement_ms: int = 10_000
    lock_ms: int = 3_000
    idle_in_transaction_ms: int = 5_000
    transaction_ms: int = 60_000
    idle_ms: int = 0
    """The longest time between two transactions, or 0 for no limit. A session that keeps a lock between them
    needs one, because a connection pooler can take hours to notice that a client has lost power."""

    def settings(self) -> str:
        """The statements that set the limits, overriding defaults of the role and the database.

        They also turn on synchronous_commit, because the replicated log is truncated after a commit here.
        With `local`, a commit would not wait for synchronous standbys, and a failover could lose it.
        """
        return (
            "SET default_transaction_isolation = 'read committed';"
            "SELECT set_config('synchronous_commit', 'on', false)"
            " WHERE current_setting('synchronous_commit') IN ('off', 'local');"
            f"SET statement_timeout = {self.statement_ms}; SET lock_timeout = {self.lock_ms};"
            f"SET idle_in_transaction_session_timeout = {self.idle_in_transaction_ms};"
            f"SET idle_session_timeout = {self.idle_ms};"
            f"SELECT set_config('transaction_timeout', '{self.transaction_ms}', false)"
            " WHERE current_setting('transaction_timeout', true) IS NOT NULL"
        )


def use_system_certificates() -> None:
    """Make `sslrootcert=system` use the certificate authorities that this machine trusts.

    The OpenSSL bundled in psycopg's wheels looks for them in a nonexistent directory unless these environment
    variables are set.
    """
    paths = ssl.get_default_verify_paths()
    for name, path in ((paths.openssl_cafile_env, paths.cafile), (paths.openssl_capath_env, paths.capath)):
        if path:
            os.environ.setdefault(name, path)


use_system_certificates()  # at import, before other threads can read the environment


class BoundedConnection(psycopg.Connection[TupleRow]):
    """A connection that enforces its `bounds`, and never waits past `give_up_at` (monotonic)."""

    bounds: Bounds = Bounds()
    give_up_at: float | None = None
    _transaction_began: float = 0.0

    def wait(self, gen: PQGen[RV], interval: float = 0.1, timeout: float | None = None) -> RV:
        """Wait for the server. After a timeout the connection is closed, because its state is unknown."""
        started = time.monotonic()
        if self.pgconn.transaction_status in (TransactionStatus.IDLE, TransactionStatus.UNKNOWN):
            self._transaction_began = started
        transaction_s = self.bounds.transaction_ms / 1000
        remaining = self._transaction_began + transaction_s + GRACE_S - started
        if remaining <= 0:
            self.pgconn.finish()
            raise psycopg.OperationalError(f"the transaction took longer than {transaction_s:g} s")
        allowed = min(remaining, self.bounds.statement_ms / 1000 + GRACE_S if timeout is None else timeout)
        if self.give_up_at is not None:
            allowed = max(0.0, min(allowed, self.give_up_at - started))
        try:
            return super().wait(gen, interval, allowed)
        except psycopg.OperationalError as error:
            if error.sqlstate is None and time.monotonic() - started >= allowed:
                self.pgconn.finish()
                raise psycopg.OperationalError(f"no reply within {allowed:.1f} s") from None
            raise


def connection_options(dsn: str) -> dict[str, str | int | None]:
    """What to pass to libpq for a DSN, which can include a password. OSError if the server is not running."""
    options = CONNECTION_OPTIONS | conninfo_to_dict(dsn)
    host = str(options.get("host", ""))
    options |= loopback.client_options(host) | network.client_options(host)
    return options | _verification_options(options)


def _verification_options(options: dict[str, str | int | None]) -> dict[str, str]:
    """Return the options that replace libpq's default, which trusts any server and accepts plain text."""
    if "sslmode" in options or "PGSSLMODE" in os.environ:
        return {}
    # libpq adds its variables and the service file, and then rejects this value, so it connects to nothing.
    attempt = PGconn.connect_start(make_conninfo("", **options | {"channel_binding": "invalid"}).encode())
    effective = {each.keyword.decode(): (each.val or b"").decode(errors="replace") for each in attempt.info}
    attempt.finish()
    hosts = f"{effective['host']},{effective['hostaddr']}".split(",")
    is_local = all(not host or host.startswith(("/", "@")) or is_loopback(host) for host in hosts)
    if is_local or effective["sslmode"] != "prefer":
        return {}
    if effective["sslrootcert"] or os.path.isfile(os.path.expanduser(OWN_AUTHORITIES)):  # noqa: PTH111, PTH113
        return {"sslmode": "verify-full"}
    return {"sslmode": "verify-full", "sslrootcert": "system"}


def connect(dsn: str, name: str, bounds: Bounds | None) -> BoundedConnection:
    """Connect with autocommit; `name` identifies the connection on the server. StorageError if that fails.

    The limits are settings of the session; see `pooler`. Without `bounds`, no statement is sent.
    """
    where = describe_dsn(dsn)
    options: dict[str, str | int | None] = {}
    try:
        options = connection_options(dsn) | {"application_name": f"connserver {name}"}
        connection = BoundedConnection.connect(
            make_conninfo("", **options | _resolve_hosts(options)),
            autocommit=True,
            prepare_threshold=None,  # planning is cheap, and some poolers cannot handle them
        )
    except (psycopg.Error, OSError) as error:
        is_verified_by_default = options.get("sslmode") == "verify-full" and "sslmode" not in dsn
        if is_verified_by_default and _UNVERIFIED.search(str(error)):
            raise DatabaseUnverified(
                f"PostgreSQL ({where}) has not proved its identity; add sslrootcert=/PATH/TO/ITS/CA.pem to "
                f"the DSN, or sslmode=prefer if you trust the network: {describe(error)}"
            ) from None
        raise DatabaseUnreachable(f"PostgreSQL ({where}) cannot be reached: {describe(error)}") from None
    if bounds is None:
        return connection
    connection.bounds = bounds
    if (major := major_version(connection)) < OLDEST_SERVER:
        connection.close()
        raise StorageError(
            f"PostgreSQL ({where}) is version {major}; ConnServer needs {OLDEST_SERVER} or newer"
        )
    # The embedded server has no network to lose, and on Windows it would log two unsupported options.
    detection = "" if loopback.CLIENT_OPTIONS.items() <= options.items() else DETECT_LOST_CLIENTS
    try:
        connection.execute(f"{bounds.settings()};{detection};{OVERRIDE_DEFAULTS};{PREFER_OWN_SCHEMA}")
    except psycopg.Error as error:
        connection.close()
        problem = f"rejected the session settings: {describe(error)}"
        if error.sqlstate is None:
            problem = f"gave this connection no session: {describe(error)}. A pooler may need a larger pool"
        raise StorageError(f"PostgreSQL ({where}) {problem}") from None
    return connection


def major_version(connection: BoundedConnection) -> int:
    """The server's major version, such as 15."""
    return connection.info.server_version // 10_000


def _resolve_hosts(options: Mapping[str, object]) -> dict[str, str]:
    """Resolve the hosts and return options with `hostaddr`, because libpq's own lookup has no timeout.

    Raises OSError if no host resolves.
    """
    hosts, ports = (str(options.get(key) or "").split(",") for key in ("host", "port"))
    names = [host for host in hosts if host and not host.startswith(("/", "@"))]
    if options.get("hostaddr") or not names or len(ports) not in (1, len(hosts)):
        return {}
    if len(ports) == 1:
        ports *= len(hosts)  # a single port applies to all hosts
    rows: list[tuple[str, str, str]] = []
    for host, port in zip(hosts, ports, strict=True):
        if host in names:
            rows += [(host, address, port) for address in RESOLVER.find(host)]
        else:
            rows.append((host, "", port))  # a Unix socket has no address
    if not rows:
        raise OSError(f"{' and '.join(names)} cannot be resolved; {UNKNOWN_HOST}")
    host, address, port = (",".join(column) for column in zip(*rows, strict=True))
    return {"host": host, "hostaddr": address, "port": port}


@contextmanager
def storage_errors(dsn: str) -> Iterator[None]:
    """Convert errors of PostgreSQL to StorageError, without secrets."""
    try:
        yield
    except (psycopg.Error, OSError) as error:
        raise StorageError(f"PostgreSQL ({describe_dsn(dsn)}): {describe(error)}") from None


def describe_dsn(dsn: str) -> str:
    """Host, port and database of a DSN, for messages; StorageError if it is invalid."""
    try:
        parts = conninfo_to_dict(dsn)
    except psycopg.Error:  # its message can contain the password
        parts = {"host": "@"}
    parts |= network.client_options(str(parts.get("host", "")))
    host = str(parts.get("host") or parts.get("hostaddr") or "local socket")
    port = str(parts.get("port") or 5432)
    # If a password contains one of :/@, a part of it is parsed as host or port and would be shown.
    is_valid_host = "@" not in host or PurePath(host).is_absolute()
    is_valid_port = port.replace(",", "").isdigit()
    if not is_valid_host or not is_valid_port:
        raise StorageError(
            "[storage] dsn is not a valid PostgreSQL connection string; write "
            "postgresql://user@host:port/database (in a password, write :/@% as %3A %2F %40 %25) or "
            "host=… user=… dbname=…"
        )
    is_address_file = not system.HAS_UNIX_SOCKETS and PurePath(host).is_absolute()  # it holds the real port
    server = host if is_address_file else f"{host} port {port}"
    return f"{server}, database {parts.get('dbname') or parts.get('user') or 'default'}"


def describe(error: BaseException) -> str:
    """Describe an error in one line, without its detail, which can contain values of rows."""
    text = ""
    if isinstance(error, psycopg.Error) and error.sqlstate:
        text = f"{error.diag.message_primary} (SQLSTATE {error.sqlstate})"
    if not text:
        text = " ".join(str(error).split())
    return (text or type(error).__name__)[:ERROR_CHARS]
