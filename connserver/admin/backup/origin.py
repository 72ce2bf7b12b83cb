"""Says whose data a backup has, so that a copy's backup is not restored in place of production's."""

from __future__ import annotations

import socket
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from connserver.admin.copies import is_copy
from connserver.cluster.admin_api.base import AdminRecord
from connserver.config import ClusterConfig
from connserver.config.service_unit import service_state_dir
from connserver.errors import ConnServerError

MAX_CHARS: Final = 700


class Origin(AdminRecord):
    """Where and when a backup was written. `domain` is the one that the machine served, or ""."""

    cluster: str
    domain: str
    machine: str
    time: str
    is_copy: bool
    is_service: bool

    @classmethod
    def here(cls, config: ClusterConfig) -> Origin:
        """The origin of a backup that this machine writes now."""
        return cls(
            cluster=config.cluster.name,
            domain=config.https.domain,
            machine=socket.gethostname(),
            time=time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
            is_copy=is_copy(config) or _was_run_by_dev(config),
            is_service=service_state_dir(config.file) is not None,
        )

    @property
    def is_other_server(self) -> bool:
        """Whether a system service on another machine wrote the backup."""
        return self.is_service and self.machine != socket.gethostname()


def _was_run_by_dev(config: ClusterConfig) -> bool:
    """A command reads cluster.toml without the overrides of `dev`, so it sees production's domain."""
    from connserver.supervisor.node_settings import read_settings

    with suppress(ConnServerError):
        running = read_settings(config.local.state_dir / config.cluster.name)
        return any(each.local.open_login for each in running.values())
    return False


def read_origin(file: Path) -> Origin | None:
    """Return None if the backup does not record its origin. Raises ConnServerError if it cannot be read."""
    from connserver.admin.backup.attachments import open_attachments

    with open_attachments(file) as attachments:
        return attachments.origin if attachments else None


def describe_backup(file: Path) -> str:
    """Say whose data a backup has, without PostgreSQL's programs. Returns "" if it cannot be read."""
    try:
        origin = read_origin(file)
    except ConnServerError:
        return ""  # loading reports it, unless only the attachments are damaged
    if origin is None:
        return f"{file} does not say which machine wrote it, because it is from release 0.6.0 or earlier."
    whose = f"{'a COPY of ' if origin.is_copy else ''}{origin.cluster} ({origin.domain or 'no domain'})"
    text = f"{whose}, written on the machine {origin.machine} at {origin.time}"
    return f"{file} has the data of {''.join(filter(str.isprintable, text[:MAX_CHARS]))}."
