"""Finds what an operator should know about the directory that `files` names, and what it serves."""

from __future__ import annotations

import os
from collections.abc import Iterator
from itertools import islice
from pathlib import Path, PurePath
from typing import Final

from connserver.config import ClusterConfig
from connserver.errors import ClusterError
from connserver.runtime.web_files.lookup import WELL_KNOWN, is_hidden, resolve
from connserver.runtime.web_files.private import PrivateFiles
from connserver.runtime.web_files.site import Site

MAX_FILES: Final = 20_000
"""The most entries of the directory that `check` inspects, and that can be published."""
MAX_LISTED: Final = 8
UNREADABLE: Final = "unreadable"


def site_problem(site: Site) -> str:
    """What keeps a site from working as configured, or "". Fast enough for a gateway's event loop."""
    setting = "`files` under [gateway] in cluster.toml"
    if not os.path.isdir(site.directory):  # noqa: PTH112 - False, too, without permission
        return (
            f"{site.directory} is missing, and {setting} names it: copy it to this machine, run "
            "`cs-cluster files publish` on one that has it, or remove the setting and run `cs-cluster apply`."
        )
    if kind := site.private.classify_directory(site.directory):
        return (
            f"{setting} names {site.directory}, which is {kind}, so nothing in it is served: move the web "
            "client to a directory of its own."
        )
    if site.fallback_page and not resolve(site.directory.resolve(), PurePath(site.fallback_page)):
        return (
            f"{site.directory / site.fallback_page} is missing, and `fallback_page` under [gateway] in "
            "cluster.toml names it: add the page, or correct the setting and run `cs-cluster apply`."
        )
    return ""


def files_note(config: ClusterConfig) -> str:
    """Return a warning about the directory that `files` names, or "". It never prevents a start."""
    if config.gateway.files is None:
        return ""
    site = Site(config.gateway.files, config)
    if problem := site_problem(site):
        return problem
    root = site.directory.resolve()
    entries = islice(_classify_entries(site.private, root), MAX_FILES)
    withheld = [f"{path.relative_to(root).as_posix()} ({kind})" for path, kind in entries if kind]
    if not withheld:
        return ""
    more = f" and {len(withheld) - MAX_LISTED} more" if len(withheld) > MAX_LISTED else ""
    return (
        f"`files` under [gateway] names {site.directory}, which contains {', '.join(withheld[:MAX_LISTED])}"
        f"{more}. These are not served, but everything else in it is public: keep the web client in a "
        "directory of its own"
    )


def public_files(directory: Path, config: ClusterConfig) -> dict[str, Path]:
    """Return the files that gateways would serve from a directory, by relative path. Raises ClusterError."""
    root, private = directory.resolve(), PrivateFiles(config)
    if kind := private.classify_directory(root):
        raise ClusterError(f"{directory} is {kind}; move the web client to a directory of its own")
    entries = list(islice(_classify_entries(private, root, follow_links=True), MAX_FILES + 1))
    if len(entries) > MAX_FILES:
        raise ClusterError(f"{directory} has more than {MAX_FILES:,} files; remove those that are not served")
    if unreadable := next((f"{path} is {kind}" for path, kind in entries if kind.startswith(UNREADABLE)), ""):
        raise ClusterError(f"{unreadable}; correct its permissions")
    files = {path.relative_to(root).as_posix(): path for path, kind in entries if not kind and path.is_file()}
    for name in files:
        if name.encode(errors="replace").decode() != name:
            raise ClusterError(f"the name of {name!a} in {directory} is not UTF-8; rename the file")
    return files


def _classify_entries(
    private: PrivateFiles, root: Path, *, follow_links: bool = False
) -> Iterator[tuple[Path, str]]:
    """Each visible file and directory, with the reason why it is not served or ""."""
    ancestors = {root: {root}}  # of each directory, including itself, with links resolved
    for parent, directories, files in os.walk(root, followlinks=follow_links):
        subdirectories, directories[:] = set(directories), []
        for name in sorted([*subdirectories, *files]):
            if is_hidden(name) and name != WELL_KNOWN:
                continue
            path = Path(parent, name)
            kind = _classify(private, root, path)
            if name in subdirectories and not kind:
                real, above = Path(os.path.realpath(path)), ancestors[path.parent]
                if real not in above:  # a link can lead to a parent
                    directories.append(name)
                    ancestors[path] = {*above, real}
            yield path, kind


def _classify(private: PrivateFiles, root: Path, path: Path) -> str:
    real = Path(os.path.realpath(path))
    if not real.is_relative_to(root):
        return "a link that leads outside the directory"
    try:
        if real.is_dir():
            return private.classify_directory(real)
        return private.classify_file(root, real) if real.is_file() else ""
    except OSError as error:
        return f"{UNREADABLE}: {error.strerror}"
