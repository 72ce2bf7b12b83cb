"""Finds the folders of plugins on this machine, and compares them with what runs."""

from __future__ import annotations

import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from connserver.cli.plugins.change import Change, groups_of, package_of, running
from connserver.errors import ClusterError

if TYPE_CHECKING:
    from connserver.admin.client import Admin
    from connserver.config import ClusterConfig


def folder_of(path: str, config: ClusterConfig) -> Path:
    """The folder that PATH|NAME means: that path, or plugins/NAME beside cluster.toml."""
    folder = Path(path)
    if not folder.is_dir() and "/" not in path:
        beside = config.file.parent / "plugins" / path
        if beside.is_dir():
            return beside
    if not folder.is_dir():
        raise ClusterError(f"there is no folder {path}, and no plugins/{path} beside cluster.toml")
    return folder


def reload_of(
    cluster: Admin,
    config: ClusterConfig,
    name: str,
    path: str | None,
    groups: str,
    timeout_ms: int | None = None,
) -> Change:
    """The reload of a plugin from its folder, or from PATH."""
    folder = folder_of(path, config) if path is not None else _source(cluster, name, groups)
    package = package_of(folder)
    return Change(
        action="reload", name=name, package=package, folder=str(folder.resolve()), timeout_ms=timeout_ms
    )


def _source(cluster: Admin, name: str, groups: str) -> Path:
    """The folder from which an attached plugin was loaded, if it is on this machine."""
    rows = running(cluster, groups_of(cluster, groups))
    folders = sorted({row["folder"] for row in rows if row["name"] == name})
    if not folders:
        _refuse_folder_as_name(name, rows)
        raise ClusterError(f"plugin {name} is not attached in these groups; see `cs-cluster plugin list`")
    if len(folders) > 1:
        raise ClusterError(
            f"plugin {name} was loaded from {' and '.join(folders)}; name one: "
            f"`cs-cluster plugin reload {name} PATH`"
        )
    if not Path(folders[0]).is_dir():
        raise ClusterError(
            f"plugin {name} was loaded from {folders[0]}, which is not on this machine; name a folder: "
            f"`cs-cluster plugin reload {name} PATH`"
        )
    return Path(folders[0])


def _refuse_folder_as_name(name: str, rows: Sequence[Mapping[str, Any]]) -> None:
    """Raise ClusterError with the right command if `name` is a folder that contains a plugin."""
    folder = Path(name)
    if not (folder / "plugin.toml").is_file():
        return
    plugin = next((row["name"] for row in rows if row["folder"] == str(folder.resolve())), "")
    arguments = plugin or f"NAME {shlex.quote(name)}"
    names = ", ".join(sorted({row["name"] for row in rows})) or "none"
    raise ClusterError(
        f"{name} is a directory, not the name of an attached plugin ({names}); run "
        f"`cs-cluster plugin reload {arguments}`"
    )


def changed_on_disk(rows: Sequence[Mapping[str, Any]]) -> list[str]:
    """Hints for plugins whose folder on this machine differs from the running version."""
    lines = []
    for folder, name in sorted({(row.get("folder", ""), row.get("name", "")) for row in rows}):
        if not folder or not Path(folder).is_dir():
            continue
        try:
            digest = package_of(Path(folder)).digest
        except ClusterError as error:
            lines.append(f"{name}: {error}")
            continue
        if any(row.get("folder") == folder and row.get("digest") != digest for row in rows):
            lines.append(
                f"{folder} has changed since it was loaded; `cs-cluster plugin reload {name}` loads it"
            )
    return lines
