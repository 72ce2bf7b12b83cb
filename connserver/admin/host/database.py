"""Opens the cluster's database, whether or not the cluster is running on this host."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from connserver.config.active_settings import active_config
from connserver.errors import ClusterError, StorageError
from connserver.storage.replacement import external_dsn, stored_replacement
from connserver.util.accounts import acting_as, name_of
from connserver.util.files import Owner

if TYPE_CHECKING:
    from connserver.admin.client import Admin
    from connserver.config import ClusterConfig, Locations
    from connserver.storage.account import Account


def is_running(config: ClusterConfig) -> bool:
    """Whether the cluster is running on this host, or a command has locked its state directory."""
    from connserver.storage.lock import LOCK_FILE, is_locked

    return is_locked(config.local.state_dir / config.cluster.name / LOCK_FILE)


def is_shared(config: ClusterConfig) -> bool:
    """Whether the archive is in an embedded PostgreSQL that can move between machines."""
    return bool(stored_replacement(config).node) and active_config(config).shares_embedded


@contextmanager
def database_of_stopped(
    config: ClusterConfig, locations: Locations, *, may_be_new: bool = False
) -> Iterator[str]:
    """Lock a stopped cluster and yield its DSN. The embedded PostgreSQL runs until the block ends.

    With `may_be_new`, the caller knows that this machine has the archive, even if it has no database.
    """
    from connserver.storage.embedded import EmbeddedPostgres
    from connserver.storage.lock import StateLock

    if not may_be_new:
        _require_holder(config)
    folder = locations.cluster_dir
    owner = locations.owner
    dsn = external_dsn(config)
    stack = ExitStack()
    try:
        with acting_as(owner):
            stack.enter_context(StateLock(folder))
            if not dsn:
                lock = stack.enter_context(StateLock(locations.storage_dir))
                server = EmbeddedPostgres(locations.storage_dir, lock=lock)
                stack.callback(server.stop)
                dsn = server.start()
        yield dsn
    finally:
        with acting_as(owner):
            stack.close()


@contextmanager
def existing_database(config: ClusterConfig) -> Iterator[str]:
    """Yield the DSN of a running or stopped cluster. Raises ClusterError if it has no database yet."""
    from connserver.config import Locations
    from connserver.storage.embedded import embedded_dsn

    folder = config.local.state_dir / config.cluster.name
    if dsn := external_dsn(config):
        yield dsn
    elif is_running(config):
        yield embedded_dsn(Locations(config).storage_dir)
    elif any(folder.glob("storage/pg*")):
        with database_of_stopped(config, Locations(config)) as dsn:
            yield dsn
    else:
        _require_holder(config)
        raise ClusterError(f"there is no database in {folder}")


def is_archive_elsewhere(config: ClusterConfig) -> bool:
    """Whether the current archive is in the embedded database of another machine."""
    from connserver.config import Locations
    from connserver.storage.generations import stored_generation

    archive = stored_replacement(config)
    return is_shared(config) and stored_generation(Locations(config).storage_dir) < archive.generation


def _require_holder(config: ClusterConfig) -> None:
    """Refuse to open this machine's embedded database if another has replaced it."""
    if is_archive_elsewhere(config):
        archive = stored_replacement(config)
        raise ClusterError(
            f"this machine is stopped, and does not have the current archive ({archive.description}); start "
            "it, or run the command on a machine that is running"
        )


def require_current(admin: Admin) -> None:
    """Refuse to read the archive through a running machine that may have missed a failover."""
    from connserver.cluster.admin_api.status import GetStatus

    config = admin.config
    if is_shared(config) and is_running(config) and not admin.call(GetStatus()).storage.is_current:
        raise ClusterError(
            "this machine does not reach a majority of the nodes, or the archive is moving, so its database "
            "may be outdated; try again, or use another machine. If the others are lost for good, run "
            "`cs-cluster down` here first"
        )


def require_database(dsn: str, purpose: str, owner: Owner) -> None:
    """Raise StorageError unless both this process and the cluster's account can connect.

    The two can differ in peer authentication, ~/.pgpass and access to certificates.
    """
    from connserver.storage.connection import Bounds, connect
    from connserver.storage.pooler import refuse_shared_sessions

    refuse_shared_sessions(dsn)
    if owner != Owner.current():
        try:
            with acting_as(owner):
                connect(dsn, purpose, Bounds()).close()
        except StorageError as error:
            raise StorageError(f"as {name_of(owner)}, the account that runs the cluster: {error}") from None


def postgres_programs(account: Account, folder: Path, show: Callable[[str], None]) -> Path:
    """Return the directory of PostgreSQL's programs. `show` receives the progress of any download."""
    from connserver.storage.programs import find_programs

    try:
        return find_programs(account, folder, show)
    finally:
        show("")
