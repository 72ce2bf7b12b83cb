"""Stores rendered sites in the user's cache directory, each in a subdirectory named by its fingerprint.

Invariant: a directory named by a fingerprint is complete. Sites are written and deleted under a scratch name,
and enter or leave their real name by an atomic rename, so an interrupted run leaves only the scratch
directory, which the next run removes. A lock serialises concurrent runs.
"""

from __future__ import annotations

import os
import re
import shutil
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from connserver import system
from connserver.devtools.docs.sources import HOME_URL
from connserver.errors import ClusterError

KEPT_SITES: Final = 3
"""More than one, so that a page stays usable in the browser while another installation renders its own."""

_FINGERPRINT: Final = re.compile(r"[0-9a-f]{16}")
_REMEDY: Final = "set XDG_CACHE_HOME to a writable directory"


def cache_directory() -> Path:
    """Return `connserver/docs` in the user's cache directory."""
    try:
        return system.user_cache_directory() / "connserver" / "docs"
    except RuntimeError:
        raise ClusterError(f"this user has no home directory for the documentation; {_REMEDY}") from None


def cached_site(cache: Path, fingerprint: str, render: Callable[[], Mapping[str, bytes]]) -> Path:
    """Return the directory of the site with this fingerprint, calling `render` if it is not cached."""
    site = cache / fingerprint
    scratch = cache / "scratch"
    try:
        # The parent also caches the native plugin host, which refuses a directory that others can write to.
        system.make_private_directory(cache.parent)
        cache.mkdir(exist_ok=True)
        with (cache / "lock").open("ab") as lock:
            system.lock_file(lock)
            try:
                shutil.rmtree(scratch, ignore_errors=True)
                if not (site / HOME_URL).is_file():
                    _discard(site, scratch)
                    _write(render(), scratch)
                    system.replace(scratch, site)
                os.utime(site)
                for outdated in _other_sites_by_last_use(site)[KEPT_SITES - 1 :]:
                    _discard(outdated, scratch)
            finally:
                shutil.rmtree(scratch, ignore_errors=True)
    except OSError as error:
        raise ClusterError(
            f"cannot write the documentation to {cache}: {error.strerror}; {_REMEDY}"
        ) from None
    return site


def _write(files: Mapping[str, bytes], directory: Path) -> None:
    for name, content in files.items():
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)


def _discard(site: Path, scratch: Path) -> None:
    if site.exists():
        system.replace(site, scratch)
        system.remove_tree(scratch)


def _other_sites_by_last_use(site: Path) -> list[Path]:
    others = [path for path in site.parent.iterdir() if path != site and _FINGERPRINT.fullmatch(path.name)]
    return sorted(others, key=lambda path: path.stat().st_mtime_ns, reverse=True)
