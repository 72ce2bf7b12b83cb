"""Opens a backup file for reading single objects."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from connserver.admin.backup.images import stored_images
from connserver.admin.backup.opening import open_backup
from connserver.admin.client import Admin
from connserver.admin.past.answers import PastAdmin
from connserver.admin.past.object_file import ObjectFile
from connserver.cluster.admin_api.objects import KindDetails, ListKinds
from connserver.config import ClusterConfig, Locations
from connserver.errors import ClusterError

KINDS_TIMEOUT_S: Final = 2.0


@contextmanager
def read_backup(
    config: ClusterConfig, file: Path, scratch: Path, show: Callable[[str], None]
) -> Iterator[PastAdmin]:
    """Yield an `Admin` for the objects that a restore of `file` would load. `scratch` must be private."""
    # `Locations` would create the folder, which commands take as a sign that game data exists.
    has_state = (config.local.state_dir / config.cluster.name).is_dir()
    programs_dir = Locations(config).storage_dir if has_state else scratch
    backup = open_backup(file, programs_dir, config.cluster.name, show)
    is_this_game = has_state and backup.name == config.cluster.name
    with closing(ObjectFile(scratch / "objects.sqlite")) as objects:
        try:
            # A restore also discards the rounds that some group has not finished.
            objects.fill(image for image, round_ in stored_images(backup, show) if not round_)
        except sqlite3.OperationalError as error:
            raise ClusterError(
                f"cannot unpack the backup in {scratch.parent}: {error}; set TMPDIR to a larger disk"
            ) from None
        show("")
        yield PastAdmin(config, objects, _running_kinds(config) if is_this_game else None)


def _running_kinds(config: ClusterConfig) -> KindDetails | None:
    with suppress(ClusterError), Admin(config, Locations(config)) as admin:
        return admin.call(ListKinds(group=0), timeout_s=KINDS_TIMEOUT_S).details
    return None
