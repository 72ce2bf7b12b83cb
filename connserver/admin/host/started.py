"""Finds the settings with which a cluster.toml was last started, for when the file is broken or has changed.

Invariant: they come only from a cluster that was started from that same file.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from connserver import system
from connserver.admin.host.database import is_running
from connserver.config import ClusterConfig, Overrides
from connserver.config.load import HOST_SETTINGS_FILE, host_state_dir
from connserver.config.local import default_state_dir
from connserver.config.service_unit import service_state_dir
from connserver.errors import ClusterError, ConfigError
from connserver.supervisor.interface.settings import read_settings, with_dsn
from connserver.util.files import open_appending

STATE_DIRS_FILE: Final = ".state-dirs"
"""The file beside local.toml with each `state_dir` that it has had at a start, one per line."""
UNREADABLE_DSN: Final = "host=/dsn_file-cannot-be-read"
"""Reaches no database. An empty DSN would select the embedded one, which does not have the game data."""


def remember_state_dir(config: ClusterConfig) -> None:
    """Record a state directory that only local.toml names, so that an edit there cannot hide its cluster."""
    if not os.environ.get("CS_STATE_DIR") and config.local.state_dir not in _known_state_dirs(config.file):
        # The directory may be read-only.
        with suppress(OSError), open_appending(config.file.with_name(STATE_DIRS_FILE)) as stream:
            stream.write(os.fsencode(config.local.state_dir) + b"\n")


def started_config(file: Path, flags: Overrides, edited: ClusterConfig | None) -> ClusterConfig | None:
    """Return the settings of the cluster that runs from `file`, or else has run from it.

    Returns None if `edited`, the file's valid content, still selects that cluster, or if there is no single
    such cluster.
    """
    started = {_folder(config): config for config in _started_from(file, flags)}
    candidates = {folder: config for folder, config in started.items() if is_running(config)} or started
    if edited is not None and (same := candidates.get(_folder(edited))):
        own_nodes = {node.name for node in same.host_nodes}
        has_other_nodes = own_nodes.isdisjoint(node.name for node in edited.host_nodes)
        return same if has_other_nodes and is_running(same) else None
    return next(iter(candidates.values())) if len(candidates) == 1 else None


def _folder(config: ClusterConfig) -> str:
    return os.path.realpath(config.local.state_dir / config.cluster.name)


def _started_from(file: Path, flags: Overrides) -> Iterator[ClusterConfig]:
    node = flags.node or os.environ.get("CS_NODE")
    for state_dir in _state_dirs(file, flags):
        for record in state_dir.glob(f"*/{HOST_SETTINGS_FILE}"):
            with suppress(ClusterError, StopIteration):  # another account's cluster, or a damaged record
                config = next(iter(read_settings(record.parent).values()))
                config = config.with_setting("local.state_dir", state_dir)
                is_from_file = os.path.realpath(config.file) == os.path.realpath(file)
                is_in_place = config.cluster.name == record.parent.name  # not a copy of the directory
                has_node = not node or any(each.name == node for each in config.host_nodes)
                if is_from_file and is_in_place and has_node:
                    yield _with_dsn_if_readable(config.with_setting("local.node", node or config.local.node))


def _state_dirs(file: Path, flags: Overrides) -> list[Path]:
    """Return the state directory that the operator has named, or else all that the file may have used."""
    if named := flags.state_dir or os.environ.get("CS_STATE_DIR"):
        return [Path(named).absolute()]
    with suppress(ConfigError):
        return [*_known_state_dirs(file), host_state_dir(file, flags)]
    return _known_state_dirs(file)


def _known_state_dirs(file: Path) -> list[Path]:
    folders = [service_state_dir(file)]
    with suppress(ConfigError):
        folders.append(default_state_dir(os.environ))
    with suppress(OSError):
        folders += map(Path, os.fsdecode(system.read_file(file.with_name(STATE_DIRS_FILE))).splitlines())
    return [folder for folder in folders if folder]


def _with_dsn_if_readable(config: ClusterConfig) -> ClusterConfig:
    try:
        return with_dsn(config)
    except ClusterError:
        return config.with_setting("storage.dsn", UNREADABLE_DSN)
