"""Asks a server what it has, and decides whether a game can be deployed to it."""

from __future__ import annotations

import json
import re
import tomllib
from base64 import b64decode
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final

import msgspec

from connserver.admin.deploy.layout import GAME, HOME_PREFIX, SETTINGS, Record
from connserver.admin.deploy.scripts import script
from connserver.admin.deploy.ssh import Server
from connserver.cluster.admin_api.plugins import ClusterPlugins
from connserver.cluster.admin_api.status import Status
from connserver.cluster.states import GONE
from connserver.config import ClusterConfig, NodeConfig, is_one_machine
from connserver.config.active_settings import InForce
from connserver.config.shared import with_shared
from connserver.errors import ClusterError
from connserver.protocol.records import convert
from connserver.util.text_file import decode_text

OLDEST_PYTHON: Final = (3, 11)
"""Of the system's Python, which only downloads the one that runs the game."""
SUPPORTED: Final = "use Debian 12, Ubuntu 24.04 or a later release"


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterView:
    """What a server knows of its cluster.

    * `id`, `groups`: from its stored placement.
    * `settings`, `nodes`: its newest settings, and the names and addresses that they list.
    * `node`: its own, or None if it was removed.
    * `status`, `plugins`: None unless its node answers. `is_stopped`: its service is known not to run.
    """

    id: str = ""
    groups: int = 0
    settings: InForce = field(default_factory=InForce)
    nodes: tuple[NodeConfig, ...] = ()
    node: NodeConfig | None = None
    status: Status | None = None
    plugins: ClusterPlugins | None = None
    is_stopped: bool = False

    @property
    def live(self) -> list[str]:
        """The nodes that it does not see as down."""
        return [node.name for node in self.status.nodes if node.state not in GONE] if self.status else []

    @property
    def replicas(self) -> list[list[str]]:
        """The nodes of each group."""
        return [group.replicas for group in self.status.groups] if self.status else []

    @property
    def is_networked(self) -> bool:
        """Whether the cluster has several machines, or is ready for them."""
        return bool(self.nodes) and not is_one_machine(self.nodes)


@dataclass(frozen=True, slots=True, kw_only=True)
class Survey:
    """A server's part in one cluster.

    * `python`: the system's version, such as (3, 13), or () if none is installed yet.
    * `command`: what the service runs, or "" if there is no service.
    * `environments`: the names of the complete Python environments.
    * `files`: the digest of each file in the game's directory.
    * `others`: the names of the other clusters that have a service.
    * `ports`: the TCP ports on which any program listens.
    * `identity`: equal only in surveys of the same machine.
    * `settings`: the text of its cluster.toml, which names an external database if `has_dsn`.
    * `domain`: the one in its local.toml, if any.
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
    identity: str
    addresses: list[str]
    cores: int
    settings: str
    has_dsn: bool
    domain: str | None
    cluster: ClusterView


def survey(server: Server, cluster: str) -> Survey:
    """Raises ClusterError if the server is unsuitable."""
    output = server.read(script("survey.sh"), cluster, script("server/status_probe.py"))
    fields = defaultdict[str, str](str)
    files = {}
    for entry in output.decode(errors="replace").split("\0"):
        if match := re.fullmatch(r"([0-9a-f]{64})  \./(.+)", entry, re.DOTALL):
            files[match[2]] = match[1]
        else:
            key, _, fields[key] = entry.partition("=")
    settings = ""
    storage = {}
    domain = None
    with suppress(ValueError):  # the server's own check reports a damaged file
        settings = decode_text(b64decode(fields["settings"]))
        domain = tomllib.loads(fields["local"]).get("domain")
        storage = tomllib.loads(settings).get("storage", {})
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
        identity=fields["identity"],
        addresses=fields["addresses"].split(),
        cores=int(fields["cores"] or 1),
        settings=settings,
        has_dsn="dsn" in storage or "dsn_file" in storage,
        domain=domain if isinstance(domain, str) else None,
        cluster=_cluster_view(fields),
    )
    if problem := _why_unsuitable(result, cluster, has_tools=bool(fields["apt"] and fields["systemd"])):
        raise ClusterError(f"{server.destination} {problem}. Nothing was changed")
    return result


def _cluster_view(fields: defaultdict[str, str]) -> ClusterView:
    """A machine that once ran several nodes still has their folders, so the newest settings count."""
    views = [
        _node_view(match[1], fields) for key in [*fields] if (match := re.match("node/(.+)/settings", key))
    ]
    view = max(views, key=lambda each: (each.settings.number, each.node is not None), default=ClusterView())
    with suppress(ValueError):
        answer = json.loads(fields["status"])
        view = replace(view, status=convert(answer, Status))
        view = replace(view, plugins=convert(answer, ClusterPlugins))
    return replace(view, is_stopped=fields["status"] == "stopped")


def _node_view(name: str, fields: defaultdict[str, str]) -> ClusterView:
    view = ClusterView()
    with suppress(ValueError, KeyError, TypeError):
        stored = json.loads(fields[f"node/{name}/settings"])
        config = with_shared(ClusterConfig(), stored["in_force"]["text"] or stored["file"])
        nodes = {
            each.name: NodeConfig(name=each.name, host=each.host, gossip_port=each.gossip_port)
            for each in config.nodes
        }
        active = stored["in_force"]
        settings = InForce(active["number"], active["text"] or stored["file"], active.get("former", ""))
        view = ClusterView(settings=settings, nodes=(*nodes.values(),), node=nodes.get(name))
        placement = json.loads(fields[f"node/{name}/placement"].partition("\n")[0])
        view = replace(view, id=placement["id"], groups=len(placement["groups"]))
    return view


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
