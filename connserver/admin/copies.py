"""Tells a *copy* of a game, such as a laptop or a staging server, from production.

Both run the same cluster.toml, but a copy uses neither `[backup] copy_to` nor `[alerts]`. `runs_as` in
local.toml decides. Without it, a machine is production unless there is evidence of a copy.

Invariant: an upgrade never ends a machine's off-site backups or alerts.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from connserver.config import ClusterConfig
from connserver.config.active_settings import stored_settings
from connserver.config.service_unit import SYSTEM_UNITS, UNIT_PREFIX
from connserver.config.shared import with_shared
from connserver.util.files import replace_file

DETECTION_FILE: Final = "detects-copies"
"""Exists in the state directory unless the machine is exempt; see `_is_exempt`."""
RESTORED_FILE: Final = "restored-from-server"
"""Exists if the game data comes from the backup of a system service on another machine."""


def is_copy(config: ClusterConfig) -> bool:
    """Whether this machine must keep out of production's off-site backups, alerts and heartbeats."""
    if config.local.runs_as:
        return config.local.runs_as == "copy"
    return bool(_evidence(config)) and not _is_exempt(config)


def copy_notice(config: ClusterConfig) -> str:
    """Tell the operator that this machine is a copy, or may be one. Returns "" if that changes nothing."""
    if not _sends(config) or config.local.runs_as == "production":
        return ""
    reason = "`runs_as` says so" if config.local.runs_as else _evidence(config)
    if is_copy(config):
        return (
            f"This machine runs a copy of {config.cluster.name}, because {reason}. It sends no off-site "
            'backups, alerts or heartbeats. If it is production, write runs_as = "production" into local.toml'
        )
    return reason and (
        f"This machine may run a copy of {config.cluster.name}, because {reason}, but it uses production's "
        '[backup] and [alerts] as before the upgrade. Write runs_as = "copy" or "production" into local.toml'
    )


def enable_detection(config: ClusterConfig) -> None:
    """End an exemption that the machine does not need. Call this before a start stores its settings."""
    if not config.local.open_login and not (_evidence(config) and _is_exempt(config)):
        with suppress(OSError):  # a full disk must not prevent the start
            replace_file(_folder(config) / DETECTION_FILE, "")


def is_service(config: ClusterConfig) -> bool:
    """Whether this machine has a system service for the game. Its account may be unable to read the unit."""
    return os.path.lexists(SYSTEM_UNITS / f"{UNIT_PREFIX}{config.cluster.name}.service")


def _evidence(config: ClusterConfig) -> str:
    """Why this machine looks like a copy, or "". A domain that only the machine sets is no evidence."""
    shared = dict(config.local.replaced).get("https.domain")
    if shared and shared != config.https.domain:
        return f"local.toml or CS_DOMAIN overrides the domain {shared}"
    is_restored = os.path.lexists(_folder(config) / RESTORED_FILE)
    if is_restored and not config.https.domain and not is_service(config):
        return "it has restored another server's data, and is not a system service itself"
    return ""


def _is_exempt(config: ClusterConfig) -> bool:
    """Whether this machine sent backups or alerts under a release up to 0.6.0, which knew no copies."""
    folder = _folder(config)
    if os.path.lexists(folder / DETECTION_FILE):
        return False
    stored = (stored_settings(folder / node.name) for node in config.host_nodes)
    return any(_sends(with_shared(config, text)) for each in stored if (text := each.text or each.file))


def _sends(config: ClusterConfig) -> bool:
    return bool(config.backup.copy_to or config.alerts.files)


def _folder(config: ClusterConfig) -> Path:
    return config.local.state_dir / config.cluster.name
