"""Opens the cluster's database, whether or not the cluster is running on this host."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from connserver.errors import ClusterError

if TYPE_CHECKING:
    from connserver.config import ClusterConfig, Locations
    from connserver.storage.account import Account


def is_running(config: ClusterConfig) -> bool:
    """Whether the cluster is running on this host, or a command has locked its state folder."""
    from connserver.storage.lock import LOCK_FILE, is_locked

    return is_locked(config.local.state_dir / config.cluster.name / LOCK_FILE)


@contextmanager
def database_of_stopped(config: ClusterConfig, locations: Locations) -> Iterator[str]:
    """Lock a stopped cluster and yield its DSN. The embedded PostgreSQL runs until the block ends."""
    from connserver.storage.embedded import EmbeddedPostgres
    from connserver.storage.lock import StateLock

    with StateLock(locations.cluster_dir):
        if config.storage.dsn:
            yield config.storage.dsn
            return
        with StateLock(locations.storage_dir) as lock:
            server = EmbeddedPostgres(locations.storage_dir, lock=lock)
            try:
                yield server.start()
            finally:
                server.stop()


@contextmanager
def existing_database(config: ClusterConfig) -> Iterator[str]:
    """Yield the DSN of a running or stopped cluster. Raises ClusterError if it has no database yet."""
    from connserver.config import Locations
    from connserver.storage.embedded import embedded_dsn

    folder = config.local.state_dir / config.cluster.name
    if config.storage.dsn:
        yield config.storage.dsn
    elif is_running(config):
        yield embedded_dsn(Locations(config).storage_dir)
    elif any(folder.glob("storage/pg*")):
        with database_of_stopped(config, Locations(config)) as dsn:
            yield dsn
    else:
        raise ClusterError(f"there is no database in {folder}")


def postgres_programs(account: Account, folder: Path, show: Callable[[str], None]) -> Path:
    """Return the directory of PostgreSQL's programs. `show` receives the progress of any download."""
    from connserver.storage.programs import find_programs

    try:
        return find_programs(account, folder, show)
    finally:
        show("")
