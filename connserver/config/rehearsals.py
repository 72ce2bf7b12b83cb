"""Stores why this machine has restored game data from elsewhere. `connserver.admin.copies` decides that."""

from __future__ import annotations

from enum import StrEnum
from pathlib import Path
from typing import Final

from connserver import system
from connserver.config.schema import ClusterConfig
from connserver.util.files import replace_file

PURPOSE_FILE: Final = "restore.purpose"


class Purpose(StrEnum):
    """UNDECIDED means that the operator must be asked. If it is stored, that happens at the first start."""

    NONE = ""
    UNDECIDED = "undecided"
    REHEARSAL = "rehearsal"
    PRODUCTION = "production"


def read_purpose(config: ClusterConfig) -> Purpose:
    """Return NONE if the machine has restored no game data from elsewhere."""
    try:
        return Purpose(system.read_file(_file(config)).decode().strip())
    except OSError, ValueError:
        return Purpose.NONE


def store_purpose(config: ClusterConfig, purpose: Purpose) -> None:
    """Raises OSError."""
    replace_file(_file(config), purpose)


def is_isolated(config: ClusterConfig) -> bool:
    """Whether this machine's workers must hold durable jobs, and use neither mailers nor stores."""
    if config.local.external_calls is not None:
        return not config.local.external_calls
    return config.local.runs_as != "production" and read_purpose(config) is Purpose.REHEARSAL


def _file(config: ClusterConfig) -> Path:
    return config.local.state_dir / config.cluster.name / PURPOSE_FILE
