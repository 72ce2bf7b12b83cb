"""Runs a command of `cs-cluster` on a server to which the game was deployed."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from connserver.admin.deploy.layout import GAME, HOME_PREFIX, SETTINGS
from connserver.admin.deploy.ssh import Server
from connserver.admin.deploy.survey import Survey, survey
from connserver.errors import ClusterError


def ask_server(server: Server, cluster: str, words: Sequence[str]) -> Any:
    """Run `cs-cluster WORDS --json` for a deployed game, and return its result. Raises ClusterError.

    The command's errors go to this process's standard error.
    """
    command = server_command(server, cluster, [*words, "--json"])
    lines: list[str] = []
    if server.run(command, lines.append):
        with suppress(ValueError):
            return json.loads("\n".join(lines))
    raise ClusterError(f"`cs-cluster {words[0]}` has failed on {server.destination}; see its message above")


def server_command(server: Server, cluster: str, words: Sequence[str]) -> list[str]:
    """Return the command line that runs `cs-cluster WORDS` for a deployed game. Raises ClusterError."""
    python = service_python(server, cluster, survey(server, cluster))
    return [python, "-P", "-m", "connserver.cli", "--cluster", settings_path(cluster), *words]


def service_python(server: Server, cluster: str, found: Survey) -> str:
    """Return the Python that runs the game's service. Raises ClusterError if there is no service."""
    if not found.command:
        raise ClusterError(
            f"{cluster} is not deployed to {server.destination}; name a server that runs it, or restore it "
            f"there with `cs-cluster deploy {server.destination} --from SOURCE`"
        )
    return found.command.partition(" ")[0]


def settings_path(cluster: str) -> str:
    """Return the path of a deployed game's cluster.toml on its servers."""
    return f"{HOME_PREFIX}{cluster}/{GAME}/{SETTINGS}"
