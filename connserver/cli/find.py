"""Finds the cluster that a command's flags and environment variables select."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from connserver.errors import ClusterError

if TYPE_CHECKING:
    from connserver.admin.client import Admin
    from connserver.config import ClusterConfig
    from connserver.config.developer import Developer


def _is_missing(path: Path) -> bool:
    """Return False if permission is denied, so that reading the file reports that error."""
    try:
        return not path.exists()
    except OSError:
        return False


def load(
    context: click.Context,
    file: str | None = None,
    developer: Developer | None = None,
    text: str | None = None,
) -> ClusterConfig:
    """Load the configuration that the flags and environment select. Raises ConfigError with all its faults.

    `developer` holds the overrides of `dev`. For `text`, see `load_cluster`.
    """
    from connserver.config import Overrides, load_cluster

    options: dict[str, str | None] = context.find_root().obj
    path = options["cluster"] = file or options["cluster"] or "cluster.toml"
    if file is None and _is_missing(Path(path)):
        raise ClusterError(
            f"{path} does not exist; select the cluster with "
            "`cs-cluster --cluster path/to/cluster.toml …` or the variable CS_CLUSTER"
        )
    state_dir = options["state_dir"]
    flags = Overrides(
        node=options["node"], state_dir=Path(state_dir) if state_dir else None, developer=developer
    )
    return load_cluster(Path(path), flags=flags, text=text)


def admin(context: click.Context) -> Admin:
    """Connect to the cluster that the flags and variables select."""
    from connserver.admin.client import Admin  # not every command that loads a configuration needs ZeroMQ
    from connserver.config import Locations

    config = load(context)
    return Admin(config, Locations(config))
