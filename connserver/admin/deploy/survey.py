"""Asks a server what it has, and decides whether a game can be deployed to it."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from connserver.admin.deploy.layout import GAME, HOME_PREFIX, SETTINGS, Record
from connserver.admin.deploy.ssh import Server
from connserver.errors import ClusterError

MARKER: Final = b"\0connserver-survey\0"
"""Separates the survey from what the user's shell prints at its start."""
OLDEST_PYTHON: Final = (3, 11)
SUPPORTED: Final = "use Debian 12, Ubuntu 24.04 or a later release"


@dataclass(frozen=True, slots=True, kw_only=True)
class Survey:
    """A server's part in one cluster.

    * `python`: the system's version, such as (3, 13), or () if none is installed yet.
    * `command`: what the service runs, or "" if there is no service.
    * `environments`: the names of the complete Python environments.
    * `files`: the digest of each file in the game's directory.
    * `others`: the names of the other clusters that have a service.
    * `ports`: the TCP ports on which any program listens.
    """

    system: str
    python: tuple[int, ...]
    command: str
    has_data: bool
    environments: frozenset[str]
    record: Record
    files: dict[str, str]
    others: list[str]
    ports: frozenset[int]


def script(name: str) -> str:
    """Read a shell script of this package. Line ends are converted, in case Git has changed them."""
    return Path(__file__).with_name(name).read_text(encoding="utf-8")


def survey(server: Server, cluster: str) -> Survey:
    """Raises ClusterError if the server is unsuitable."""
    _, marker, output = server.read(script("survey.sh"), cluster).partition(MARKER)
    if not marker:
        raise ClusterError(f"{server.destination} does not run commands; check its login shell")
    fields, files = {}, {}
    for entry in output.decode(errors="replace").split("\0"):
        if match := re.fullmatch(r"([0-9a-f]{64})  \./(.+)", entry, re.DOTALL):
            files[match[2]] = match[1]
        else:
            key, _, fields[key] = entry.partition("=")
    result = Survey(
        system=fields["system"],
        python=tuple(map(int, re.findall(r"\d+", fields["python"])[:2])),
        command=fields["command"],
        has_data=bool(fields["data"]),
        environments=frozenset(re.findall(r"(\w+)/\.complete", fields["environments"])),
        record=msgspec.json.decode(fields["record"] or "{}", type=Record),
        files=files,
        others=sorted({*re.findall(r"/connserver-(\S+)\.service", fields["services"])} - {cluster}),
        ports=frozenset(int(port, 16) for port in re.findall(r":(\w{4}) 0+:0000 0A ", fields["listening"])),
    )
    if problem := _why_unsuitable(result, cluster, has_tools=bool(fields["apt"] and fields["systemd"])):
        raise ClusterError(f"{server.destination} {problem}. Nothing was changed")
    return result


def _why_unsuitable(server: Survey, cluster: str, *, has_tools: bool) -> str:
    game = f"{HOME_PREFIX}{cluster}/{GAME}"
    if not has_tools:
        return f"runs {server.system} without apt or systemd; {SUPPORTED}"
    if server.python and server.python < OLDEST_PYTHON:
        return (
            f"runs {server.system}, whose Python {'.'.join(map(str, server.python))} is too old; {SUPPORTED}"
        )
    if server.command and f" {game}/{SETTINGS} " not in server.command:
        return (
            f"has a service for {cluster} that was installed by hand. To take it over with its game data, "
            f"copy its cluster.secret and local.toml to {game}/, run `cs-cluster service remove` there, and "
            "deploy again"
        )
    return ""
