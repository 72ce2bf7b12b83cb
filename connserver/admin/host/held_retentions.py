"""Keeps a start that nobody has confirmed from lowering a retention.

Such a start treats cluster.toml as if it still had the former values. The edit therefore stays pending, and
`cs-cluster apply` finds it. A confirmation reaches the supervisor in a file, because systemd may start it.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

from connserver import system
from connserver.admin.host.deletions import RetentionChange, lowered_at_start
from connserver.admin.output_files import write_errors
from connserver.config import ClusterConfig
from connserver.util.files import replace_file

CONFIRMED_FILE: Final = "retentions.confirmed"


def confirm_retentions(config: ClusterConfig) -> None:
    """Let the next start lower the retentions to exactly these values."""
    if changes := lowered_at_start(config):
        with write_errors(_file(config)):
            replace_file(_file(config), "\n".join(map(str, changes)))


def unconfirmed_retentions(config: ClusterConfig) -> list[RetentionChange]:
    """Return the changes that a start with this cluster.toml leaves out."""
    confirmed = []
    with suppress(OSError, ValueError):
        confirmed = system.read_file(_file(config)).decode().splitlines()
    return [change for change in lowered_at_start(config) if str(change) not in confirmed]


def hold_retentions(config: ClusterConfig) -> ClusterConfig:
    """Return the configuration for a start, which uses up any confirmation."""
    changes = unconfirmed_retentions(config)
    system.remove_file(_file(config), missing_ok=True)
    for change in changes:
        config = config.with_setting(change.retention.setting, change.old)
    return config


def _file(config: ClusterConfig) -> Path:
    return config.local.state_dir / config.cluster.name / CONFIRMED_FILE
