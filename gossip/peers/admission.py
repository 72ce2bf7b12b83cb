"""Decides which other nodes this one accepts. No I/O; times are in seconds.

A peer must support the active feature level, have the expected name, and belong to the same cluster: the same
cluster name, number of groups and database. Nothing that a refused node sends has any effect, because two
clusters that mistake each other's nodes for their own do more damage than a missing node. All other settings,
including the list of nodes, may differ during a rolling change. A node that is not in this one's list is
ignored.

A node is the process at its address in cluster.toml, where its published messages come from. Messages that
another process sends under its name are dropped; `gossip.membership.duplicate_node` describes how that
process finds out.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from hashlib import blake2b
from math import inf

from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages import Heartbeat, Introduction
from connserver.config.schema import CLUSTER_SECTIONS
from connserver.limits import FAILURE_CHARS, GOSSIP_RETRY_MS, INCARNATION_LIMIT, RECORD_ROWS
from gossip.alerts.registry import Alert
from gossip.membership.membership import Membership, NodeState
from gossip.peers import handshake
from gossip.peers.handshake import Handshake, address_of
from gossip.peers.search import PeerSearch

_STATES = frozenset(state.value for state in NodeState)
_MAX_NUMBER = (1 << 63) - 1


@dataclass(frozen=True, kw_only=True)
class NodeIdentity:
    """The configuration that identifies a gossip process to its peers.

    `names` lists all nodes, including this one, in the order of cluster.toml. `digest` hashes the settings
    that must be equal on all nodes, and `settings` hashes all `sections`. `version`, `process` and `level` go
    into the handshake. `heartbeat_ms` and `suspicion_ms` are the timing of its logs.
    """

    cluster: str
    node: str
    names: tuple[str, ...]
    groups: int
    digest: str
    sections: Mapping[str, str]
    settings: str = ""
    version: str = ""
    process: str = ""
    heartbeat_ms: int = 0
    suspicion_ms: int = 0
    level: int = KNOWN

    @cached_property
    def nodes(self) -> str:
        """A hash of `names`."""
        return blake2b(" ".join(self.names).encode(), digest_size=8).hexdigest()

    @cached_property
    def peers(self) -> tuple[str, ...]:
        """All other nodes."""
        return tuple(name for name in self.names if name != self.node)

    @property
    def handshake(self) -> Handshake:
        """This process's handshake."""
        return Handshake(self.node, self.version, self.process, self.level)


@dataclass(slots=True)
class _Refusal:
    at: float
    """When the last refused heartbeat arrived; inf for a peer with another secret, which can send none."""
    text: str


@dataclass(slots=True)
class _Duplicate:
    """A process that uses a node's name but is not at its address."""

    sender: Handshake
    first_at: float
    last_at: float


class Peering:
    """The accepted and refused peers, by the node whose address they use, and the `search` for silent ones.

    A refusal expires after `refusal_s` of silence. `settings` are those that this process started with.
    """

    def __init__(
        self, identity: NodeIdentity, settings: str, level: int, refusal_s: float, now: float
    ) -> None:
        self.identity = identity
        self.refusal_s = refusal_s
        self.level = level
        """The active feature level."""
        self.placements: dict[str, str] = {}
        """The placement digest in the last heartbeat of each accepted peer; "" if it has none."""
        self.search = PeerSearch(identity.peers, settings, now)
        self._accepted: set[str] = set()
        self._refused: dict[str, _Refusal] = {}
        self._sections: dict[str, dict[str, str]] = {}
        self._asked_at: dict[str, float] = {}
        self._handshakes: dict[str, bytes] = {}
        """The handshake of the process at each peer's address."""
        self._duplicates: dict[str, _Duplicate] = {}

    def admits(self, peer: str, announced: bytes, now: float, *, published: bool) -> bool:
        """Whether to read a message at all, judging by its sender's handshake, `announced`.

        `published` means that it came from the peer's address, rather than over a connection that its sender
        opened.
        """
        if announced == self._handshakes.get(peer):
            return True
        sender = handshake.read(announced)
        if peer in self._handshakes and not published:
            # Another process is at the peer's address, as when a replaced machine comes back.
            known = self._duplicates.get(peer)
            first_at = known.first_at if known is not None and known.sender == sender else now
            self._duplicates[peer] = _Duplicate(sender, first_at, now)
            return False
        if sender.level < self.level:
            self._handshakes.pop(peer, None)
            self._refuse(peer, self._too_old(peer, sender.version), now)
            return False
        if published:
            self._handshakes[peer] = announced
            self._duplicates.pop(peer, None)
        return True

    def use(self, level: int) -> None:
        """Activate a higher feature level. Peers that do not support it are refused from now on."""
        self.level = level
        self._handshakes = {
            peer: announced
            for peer, announced in self._handshakes.items()
            if handshake.read(announced).level >= level
        }

    def common_level(self) -> int:
        """The highest feature level that this node and all the peers it has heard support."""
        levels = [handshake.read(announced).level for announced in self._handshakes.values()]
        return min([self.identity.level, *levels])

    def accepts(self, peer: str) -> bool:
        """Whether messages of this peer are processed."""
        return peer in self._accepted

    def refused(self) -> Iterable[str]:
        """Peers whose heartbeats arrive and are refused."""
        return self._refused.keys()

    def standing(self, peer: str) -> tuple[bool, str | None]:
        """Whether a peer is refused, and the placement digest of an accepted one."""
        return peer in self._refused, self.placements.get(peer)

    def check(self, peer: str, heartbeat: Heartbeat, now: float) -> bool:
        """Accept or refuse the node at the address of `peer` by its heartbeat."""
        if heartbeat.cluster == self.identity.cluster and heartbeat.node not in self.identity.names:
            return False  # it was added or has replaced `peer`, and this node does not know that yet
        fault = self._fault(peer, heartbeat)
        if not fault:
            self._accepted.add(peer)
            self._refused.pop(peer, None)
            self.placements[peer] = heartbeat.placement
            return True
        self._refuse(peer, fault, now)
        return False

    def compare_secret(self, peer: str, fits: bool, file: str) -> bool:
        """Record whether a peer accepts this node's secret, from `file`. Returns whether that changed."""
        before = self._refused.get(peer)
        had_other_secret = before is not None and before.at == inf
        if fits:
            if had_other_secret:
                del self._refused[peer]
            return had_other_secret
        if had_other_secret:
            return False
        text = (
            f"Node {peer} has a different cluster secret from node {self.identity.node}, so they cannot "
            f"connect. Copy {file or 'cluster.secret'} to all machines, and restart the node whose secret "
            "was wrong or missing."
        )
        self._refused[peer] = _Refusal(inf, text)
        return True

    def differs(self, heartbeat: Heartbeat) -> bool:
        """Whether a member of this cluster has different settings, which an Introduction can pinpoint."""
        own = self.identity
        is_member = heartbeat.cluster == own.cluster and heartbeat.node in own.names
        return is_member and heartbeat.digest != own.digest

    def introduced(self, peer: str, introduction: Introduction) -> None:
        """Store the digests of a peer's configuration, to name the section that differs."""
        if introduction.cluster == self.identity.cluster and introduction.node == peer:
            self._sections[peer] = dict(introduction.sections)

    def to_ask(self, peers: Iterable[str], now: float) -> list[str]:
        """Select the peers that may be asked for an Introduction now, and record the request."""
        asked = [
            peer for peer in peers if now - self._asked_at.get(peer, float("-inf")) >= GOSSIP_RETRY_MS / 1000
        ]
        self._asked_at.update(dict.fromkeys(asked, now))
        return asked

    def tick(self, now: float) -> bool:
        """Forget refused peers that have fallen silent. Returns whether there were any."""
        for peer, duplicate in list(self._duplicates.items()):
            if now - duplicate.last_at >= self.refusal_s:
                del self._duplicates[peer]
        silent = [peer for peer, row in self._refused.items() if now - row.at >= self.refusal_s]
        for peer in silent:
            del self._refused[peer]
        return bool(silent)

    def alerts(self, membership: Membership) -> Iterable[Alert]:
        """An alert for each refused peer, and for each live peer whose name a second process also uses."""
        for peer, row in self._refused.items():
            yield Alert("node-refused", f"node:{peer}", row.text)
        for peer, duplicate in self._duplicates.items():
            node = membership.peers[peer]
            # An exited process's messages keep arriving briefly after its successor has connected.
            both_until = min(node.progress_at, duplicate.last_at)
            is_other = duplicate.sender.process != node.process  # others can hear a new process earlier
            is_lasting = both_until - duplicate.first_at >= self.refusal_s / 2
            if node.state is NodeState.ALIVE and is_other and is_lasting:
                text = (
                    f"Two processes use the name {peer}: the one at {address_of(node.process)} is the node, "
                    f"and the one at {address_of(duplicate.sender.process)} is ignored. To stop the "
                    "duplicate, run `cs-cluster down` on its machine."
                )
                yield Alert("node-twice", f"node:{peer}", text)

    def _refuse(self, peer: str, fault: str, now: float) -> None:
        self._accepted.discard(peer)
        self.placements.pop(peer, None)
        self._refused[peer] = _Refusal(now, fault)

    def _too_old(self, peer: str, version: str) -> str:
        theirs = f"version {version[:40]}" if version else "an older version"
        return (
            f"Node {peer} runs {theirs} of ConnServer, which is too old for this cluster, and is refused. "
            f"Install version {self.identity.version} on its machine and restart it. Until then the groups "
            f"of {peer} have one replica fewer, and may stop if another node fails."
        )

    def _fault(self, peer: str, heartbeat: Heartbeat) -> str:
        own = self.identity
        if heartbeat.cluster != own.cluster:
            return (
                f"A gossip process of cluster {heartbeat.cluster[:40]!r} uses the address of node {peer} of "
                f"cluster {own.cluster!r}, and is ignored. Give each cluster its own ports."
            )
        if heartbeat.node != peer:
            return (
                f"The gossip process at the address of node {peer} has the name {heartbeat.node[:40]!r}, "
                "and is ignored. Check host and gossip_port of both nodes, and --node on their hosts."
            )
        if heartbeat.digest != own.digest:
            differing = [name for name in self._differing(peer) if name in CLUSTER_SECTIONS]
            where = " and ".join(f"[{name}]" for name in differing) or "a section that is not known yet"
            return (
                f"Node {peer} runs with a different cluster or database in its cluster.toml, and is refused: "
                f"{where} differs. Make the files identical and restart the node whose file was wrong. To "
                "change these settings deliberately, stop all nodes first."
            )
        if heartbeat.level > own.level:
            sender = handshake.read(self._handshakes.get(peer, b""))
            return (
                f"Node {own.node} runs version {own.version} of ConnServer, which is too old for this "
                f"cluster, and node {peer} refuses it. Install version {sender.version[:40]} here and "
                f"restart {own.node}."
            )
        fault = _impossible(heartbeat)
        return f"Node {peer} sends heartbeats with {fault}, and is ignored. Restart it." if fault else ""

    def _differing(self, peer: str) -> list[str]:
        theirs = self._sections.get(peer)
        own = self.identity.sections
        if theirs is None:
            return []
        return sorted(name for name in {*theirs, *own} if theirs.get(name) != own.get(name))[:16]


def _impossible(heartbeat: Heartbeat) -> str:
    numbers = heartbeat.incarnation, heartbeat.number
    if 0 in numbers or not _in_range(*numbers):
        return "out-of-range numbers"
    if len(heartbeat.sightings) > RECORD_ROWS or len(heartbeat.records) > RECORD_ROWS:
        return "too many rows"
    if len(heartbeat.failure) > FAILURE_CHARS:
        return "an oversized failure message"
    for row in heartbeat.sightings:
        if row.state not in _STATES or not _in_range(row.incarnation, row.number):
            return "invalid reports about other nodes"
    return ""


def _in_range(incarnation: int, number: int) -> bool:
    return 0 <= incarnation < INCARNATION_LIMIT and 0 <= number <= _MAX_NUMBER
