"""Decides from their surveys what becomes of the machines that `deploy` was given. Pure.

Invariants: a machine with game data is never made to join. A node is removed only if it is down, was left
out, and an empty machine takes its place.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import combinations

from connserver.admin.deploy.survey import ClusterView, Survey
from connserver.config import NodeConfig
from connserver.config.differences import listed
from connserver.errors import ClusterError
from connserver.util.addresses import is_loopback, packed_address
from connserver.util.resolver import is_address


@dataclass(frozen=True, slots=True)
class Newcomer:
    """An empty machine, and the dead node that it `replaces`. At the same address, it becomes that node."""

    destination: str
    replaces: NodeConfig | None = None
    has_same_address: bool = False


@dataclass(frozen=True, slots=True)
class Roles:
    """`members` have the game, or get it first; the first of them invites the `newcomers`.

    The nodes that were left out, and stay in the cluster, are `unlisted` or, if they are down, `dead`.
    `moved` has the nodes of the members that no longer have their address.
    """

    members: list[str]
    newcomers: list[Newcomer]
    unlisted: list[NodeConfig] = field(default_factory=list)
    dead: list[NodeConfig] = field(default_factory=list)
    moved: dict[str, NodeConfig] = field(default_factory=dict)

    @property
    def size(self) -> int:
        """The number of the cluster's machines afterwards."""
        return len(self.members) + len(self.newcomers) + len(self.unlisted) + len(self.dead)


def assign_roles(surveys: Mapping[str, Survey], cluster: str) -> Roles:
    """`surveys` are by destination. Raises ClusterError if these machines cannot form one cluster."""
    for first, second in combinations(surveys, 2):
        if surveys[first].identity == surveys[second].identity:
            raise ClusterError(f"{first} and {second} are the same machine; name each machine once")
    members = [name for name, each in surveys.items() if each.has_data or each.command]
    if not members:  # a new game, which the first machine gets before the others join
        members = [*surveys][:1]
    # The newest settings come first, and among those a machine that runs.
    members.sort(key=lambda name: (-surveys[name].cluster.settings.number, not surveys[name].cluster.live))
    empty = [name for name in surveys if name not in members]
    _refuse_strangers({name: surveys[name] for name in members}, cluster)
    if not surveys[members[0]].cluster.is_networked:
        return Roles(members, [*map(Newcomer, empty)])
    roles = _roles_of_members({name: surveys[name] for name in members})
    return _with_newcomers(roles, surveys, cluster) if empty else roles


def _roles_of_members(members: Mapping[str, Survey]) -> Roles:
    view = next(iter(members.values())).cluster
    moved = _find_moved(members)
    live = {node for name, each in members.items() if name not in moved for node in each.cluster.live}
    present = {_node_name(each.cluster) for each in members.values()}
    absent = [node for node in view.nodes if node.name not in present]
    # If no member runs, nothing is known about the others.
    dead = [node for node in absent if live and node.name not in live]
    unlisted = [node for node in absent if node not in dead]
    return Roles([*members], [], unlisted, dead, moved)


def _with_newcomers(roles: Roles, surveys: Mapping[str, Survey], cluster: str) -> Roles:
    empty = [name for name in surveys if name not in roles.members]
    view = surveys[roles.members[0]].cluster
    live = {node for each in surveys.values() for node in each.cluster.live}
    if roles.moved:
        raise ClusterError(
            f"the address of {listed([*roles.moved])} has changed; deploy without {listed(empty)} first"
        )
    if unlisted := roles.unlisted:
        raise ClusterError(
            f"{describe_nodes(unlisted)} may still be running, and `deploy` replaces only a machine that the "
            f"others report as down. To add {listed(empty)}, name all machines of {cluster}; `cs-cluster "
            "node remove` on a server retires one afterwards"
        )
    if any(2 * len(live.intersection(nodes)) <= len(nodes) for nodes in view.replicas):
        raise ClusterError(
            f"{cluster} has lost its majority, so no machine can join. Start the other machines, or see "
            '"Recovering from lost logs" in the manual'
        )
    newcomers = _pair({name: surveys[name] for name in empty}, roles.dead)
    replaced = [each.replaces for each in newcomers]
    return Roles(roles.members, newcomers, dead=[node for node in roles.dead if node not in replaced])


def describe_nodes(nodes: list[NodeConfig]) -> str:
    """Name nodes with their addresses."""
    return listed([f"{node.name} ({node.host})" for node in nodes])


def _refuse_strangers(members: Mapping[str, Survey], cluster: str) -> None:
    """The first member has the newest settings."""
    remedy = f"run `cs-cluster service remove` there, and move /var/lib/connserver/{cluster} away"
    views = {name: each.cluster for name, each in members.items()}
    for (first, one), (second, other) in combinations(views.items(), 2):
        known_ids = {one.id, other.id} - {""}
        is_one_cluster = one.is_networked and other.is_networked and len(known_ids) <= 1
        if not is_one_cluster or _node_name(one) == _node_name(other):
            raise ClusterError(
                f"{first} and {second} each have their own game data of {cluster}, which cannot be merged. "
                f"Leave one out. To let it join without its data, {remedy}"
            )
    newest = next(iter(views.values()))
    for name, member in members.items():
        if newest.is_networked and not _is_listed(member, newest):
            raise ClusterError(
                f"{name} was removed from {cluster}. Leave it out. To let it join again, {remedy}"
            )


def _node_name(view: ClusterView) -> str:
    return view.node.name if view.node else ""


def _is_listed(member: Survey, newest: ClusterView) -> bool:
    if member.cluster.node in newest.nodes:
        return True
    # An interrupted deployment may have told only the others of this machine's new address.
    name = _node_name(member.cluster)
    return any(node.name == name and node.host in member.addresses for node in newest.nodes)


def _find_moved(members: Mapping[str, Survey]) -> dict[str, NodeConfig]:
    moved = {}
    for name, member in members.items():
        node = member.cluster.node
        if node is None or not _lacks_address(member, node.host):
            continue
        is_heard = any(node.name in each.cluster.live for each in members.values() if each is not member)
        hears_others = len(member.cluster.live) > 1
        has_no_witness = len(members) == 1
        if hears_others and (is_heard or has_no_witness):
            continue  # the address works, although `hostname -I` omits it
        if is_heard:
            raise ClusterError(
                f"{name} has the data of {describe_nodes([node])}, but that node is running on another "
                "machine. Name that machine instead, or shut it down"
            )
        moved[name] = node
    return moved


def _lacks_address(member: Survey, host: str) -> bool:
    """Nodes follow the changes of a DNS name by themselves."""
    if not member.addresses or not is_address(host) or is_loopback(host):
        return False
    return packed_address(host) not in map(packed_address, member.addresses)


def _pair(empty: Mapping[str, Survey], dead: list[NodeConfig]) -> list[Newcomer]:
    """Reinstalled machines come first, because a node that is down blocks changes of the node list."""
    same = {name: node for name, each in empty.items() for node in dead if node.host in each.addresses}
    others = (node for node in dead if node not in same.values())
    return [
        *(Newcomer(name, node, has_same_address=True) for name, node in same.items()),
        *(Newcomer(name, next(others, None)) for name in empty if name not in same),
    ]
