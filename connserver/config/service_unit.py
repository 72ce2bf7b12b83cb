"""Reads the units that `cs-cluster service install` wrote, so that commands find the service's cluster."""

from __future__ import annotations

import os
import shlex
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from connserver import system

SYSTEM_UNITS: Final = Path("/etc/systemd/system")
UNIT_PREFIX: Final = "connserver-"
HOME_PREFIX: Final = "/opt/connserver-"
"""With a cluster's name, the directory into which `deploy` installs it."""


class ServiceUnit(NamedTuple):
    """A system service, and what it runs. `name` is that of the unit, without `.service`."""

    name: str
    python: Path
    cluster_file: Path
    state_dir: Path
    account: str


def read_unit(file: Path) -> ServiceUnit | None:
    """Return None if the unit is missing, unreadable or written by hand."""
    try:
        text = file.read_text(encoding="utf-8")
        command, account = (
            text.partition(f"\n{key}=")[2].partition("\n")[0] for key in ("ExecStart", "User")
        )
        words = shlex.split(command.replace("%%", "%").replace("$$", "$"))
        cluster_file, state_dir = (
            Path(words[words.index(flag) + 1]) for flag in ("--cluster", "--state-dir")
        )
    except OSError, ValueError, IndexError:
        return None
    return ServiceUnit(file.stem, Path(words[0]), cluster_file, state_dir, account)


def manageable_services() -> list[ServiceUnit]:
    """The system services whose state this account can use: all of them for root, else its own."""
    services = []
    for unit in filter(None, map(read_unit, sorted(SYSTEM_UNITS.glob(f"{UNIT_PREFIX}*.service")))):
        with suppress(OSError):
            folder = unit.state_dir / unit.name.removeprefix(UNIT_PREFIX)
            if system.is_root() or folder.stat().st_uid == system.user_id():
                services.append(unit)
    return services


def service_state_dir(cluster_file: Path) -> Path | None:
    """The `--state-dir` of the manageable service that runs this cluster.toml, if there is one."""
    for unit in manageable_services():
        with suppress(OSError):
            if unit.cluster_file.resolve() == cluster_file.resolve():
                return unit.state_dir
    return None


def runs_as_service(cluster: str, cluster_file: Path, state_dir: Path) -> bool:
    """Whether a system service runs the cluster in this state directory, or `deploy` is installing one."""
    file = SYSTEM_UNITS / f"{UNIT_PREFIX}{cluster}.service"
    if unit := read_unit(file):
        return os.path.realpath(unit.state_dir) == os.path.realpath(state_dir)
    # The unit may be written by hand, or be unreadable for the service's account.
    return os.path.lexists(file) or cluster_file.is_relative_to(f"{HOME_PREFIX}{cluster}")
