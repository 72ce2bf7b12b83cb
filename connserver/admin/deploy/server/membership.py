"""The stages that change which machines belong to the cluster."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from connserver.admin.deploy.server.game_directory import GameDirectory

STAGES: Final[dict[str, Callable[[GameDirectory, Sequence[str]], str]]] = {}


def with_cluster_nodes(game: GameDirectory) -> None:
    """Give the staged cluster.toml the nodes of the running cluster."""
