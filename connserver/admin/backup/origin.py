"""Says whose data a backup has, so that a copy's backup is not restored in place of production's."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from connserver.admin.backup.attachments import Origin, open_attachments
from connserver.errors import ClusterError, ConnServerError

MAX_CHARS: Final = 700


def read_origin(file: Path) -> Origin | None:
    """Return None if the backup does not record its origin. Raises ConnServerError if it cannot be read."""
    with open_attachments(file) as attachments:
        return attachments.origin if attachments else None


def known_origin(file: Path) -> Origin | None:
    """Like `read_origin`, but None for damaged attachments, despite which the game data can be restored."""
    try:
        return read_origin(file)
    except ClusterError:
        return None


def describe_backup(file: Path) -> str:
    """Say whose data a backup has, without PostgreSQL's programs. Returns "" if it cannot be read."""
    try:
        origin = read_origin(file)
    except ConnServerError:
        return ""  # loading reports it, unless only the attachments are damaged
    if origin is None:
        return f"{file} does not say which machine wrote it: it is cut off, or from release 0.6.0 or earlier."
    whose = f"{'a COPY of ' if origin.is_copy else ''}{origin.cluster} ({origin.domain or 'no domain'})"
    text = f"{whose}, written on the machine {origin.machine} at {origin.time}"
    return f"{file} has the data of {''.join(filter(str.isprintable, text[:MAX_CHARS]))}."
