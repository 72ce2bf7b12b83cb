"""Maps the target of a request to a file.

Invariant: only regular files inside the root directory are found, whatever `..` or symbolic links say. Hidden
files are not found, except for those in `/.well-known/` (RFC 8615).
"""

from __future__ import annotations

import os
from pathlib import Path, PurePath
from typing import Final
from urllib.parse import unquote_to_bytes

from connserver import system

INDEX: Final = "index.html"
WELL_KNOWN: Final = ".well-known"
HIDDEN_ON_WINDOWS: Final = ("desktop.ini", "thumbs.db")
"""Explorer leaves these in folders. Thumbs.db has thumbnails even of pictures that were deleted."""


def is_hidden(name: str) -> bool:
    """Whether a file manager hides this name, so that the author does not know that the file is there."""
    return name.startswith(".") or name.lower() in HIDDEN_ON_WINDOWS


def requested_path(target: str) -> PurePath | None:
    """The path that a request names, relative to the root directory; None if it cannot be served.

    `target` holds the request's bytes as Latin-1. A trailing slash stands for the directory's index.html.
    """
    try:
        path = os.fsdecode(unquote_to_bytes(target.partition("?")[0].encode("latin-1")))
    except UnicodeDecodeError:  # names on Windows are Unicode
        return None
    if not path.startswith("/"):
        return None
    names = [name for name in path.split("/") if name]
    visible = names[1:] if names[:1] == [WELL_KNOWN] else names
    if any(map(is_hidden, visible)):
        return None
    if names and not system.is_safe_relative_path("/".join(names)):
        return None
    return PurePath(*names, INDEX) if path.endswith("/") else PurePath(*names)


def resolve(root: Path, relative: PurePath) -> Path | None:
    """The real path of a regular file in `root`, which must be a real path itself; None if there is none."""
    if relative.anchor:  # merely resolving a UNC path would log in to its host
        return None
    try:
        if system.has_short_name(requested := root / relative):
            return None
        path = requested.resolve(strict=True)
        is_served = path.is_relative_to(root) and not is_hidden(path.name) and path.is_file()
    except OSError:
        return None
    return path if is_served else None


def find(root: Path, target: str) -> Path | None:
    """The file in `root` that a request's target names, or None."""
    relative = requested_path(target)
    return None if relative is None else resolve(Path(os.path.realpath(root)), relative)
