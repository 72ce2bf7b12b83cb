"""Tells at a start which plugins run with other code than their files have.

The code of a group's plugins is part of its state, so files that were edited meanwhile change nothing.
"""

from __future__ import annotations

import contextlib
import shlex
from collections.abc import Iterable
from pathlib import Path

from msgspec.structs import replace

from connserver.admin.client import Admin
from connserver.cli.output import echo
from connserver.cli.plugins.change import (
    UNCHANGED,
    Change,
    groups_of,
    groups_with_fixed_options,
    name_in,
    package_of,
    preview,
    running,
)
from connserver.config import ClusterConfig, Locations
from connserver.errors import ClusterError


def show_differing(config: ClusterConfig, reload: str) -> None:
    """Print the lines of `differing` for the plugins of cluster.toml, if the cluster answers."""
    with contextlib.suppress(ClusterError), Admin(config, Locations(config)) as cluster:
        for line in differing(cluster, [plugin.path for plugin in config.plugins], reload):
            echo(line)


def differing(cluster: Admin, folders: Iterable[Path], reload: str) -> list[str]:
    """A line for each plugin whose files in these folders are not the code that runs, and for each stored
    field that they would not show any more.

    `reload`: the command that takes them over, without its arguments.
    """
    lines = []
    rows = running(cluster, groups_of(cluster, "all"))
    for folder in folders:
        try:
            name, package = name_in(folder), package_of(folder)
        except ClusterError:
            continue  # a cluster can run without the files
        found = [row for row in rows if row["name"] == name]
        old = [row for row in found if row["digest"] != package.digest]
        if old:
            is_source = {row["folder"] for row in found} == {str(folder.resolve())}
            what = name if is_source else f"{name} {shlex.quote(str(folder))}"
            lines.append(
                f"plugin {name}: its files differ from the version that runs; "
                f"`{reload} {what}` takes them over"
            )
            change = Change(action="reload", name=name, package=package, folder=str(folder.resolve()))
            lines += _consequences(cluster, change, [row["group"] for row in old])
    return lines


def _consequences(cluster: Admin, change: Change, groups: list[int]) -> list[str]:
    """Describe why a reload would be refused, or else which fields it would make invisible."""
    first, *others = groups
    try:
        invisible = preview(cluster, change, first)
        for group in groups_with_fixed_options(cluster, others):
            preview(cluster, change, group)
    except ClusterError as error:
        return [f"  but that would fail: {str(error).removesuffix(UNCHANGED)}"]
    return [f"  then {replace(field, objects=None) if others else field}" for field in invisible]
