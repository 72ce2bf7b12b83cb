"""How a node obtains the placement of the partition groups, and whether it may serve with it. No I/O.

Invariant: the placement is computed only at the cluster's first start, because a group's data is wherever the
group was placed, and because the placement contains the cluster id. Therefore:

* A node that has a placement uses it, whatever cluster.toml says, and updates it as replicas report moves.
* A node without one takes it from any node that has one.
* The first node in cluster.toml computes it once all nodes have answered and none has one. A majority is not
  enough, because an offline node may be the only one that still has its folder. A node whose placement file
  is damaged never computes it.
* Nodes with different placements belong to different clusters. They ignore each other's logs and raise an
  alert, and the minority serves nothing.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from msgspec import Struct

from connserver.cluster.messages import GroupPosition, Introduction
from connserver.protocol.ids import Groups
from gossip.alerts.registry import Alert
from gossip.peers.admission import NodeIdentity
from gossip.placement.placement import Placement, compare_digests, compute, from_rows, misfit, new_cluster_id


class Decision(Struct, frozen=True):
    """The next step of a node without a placement: use `placement`, or request it from the nodes in `ask`.

    `wait` says why it is waiting. `is_first` means that the cluster is new and starts with this placement.
    """

    placement: Placement | None = None
    is_first: bool = False
    ask: tuple[str, ...] = ()
    wait: str = ""


class Bootstrap:
    """Decides how a node without a placement gets one. `random` becomes the id of a new cluster."""

    def __init__(self, identity: NodeIdentity, *, damaged: bool, random: int) -> None:
        self._identity = identity
        self._damaged = damaged
        self._random = random
        self._digests: dict[str, str] = {}
        self._others: dict[str, None] = {}
        """Peers whose cluster.toml lists different nodes."""
        self._received: dict[str, Placement] = {}

    def heartbeat(self, peer: str, digest: str, nodes: str = "") -> None:
        """Record an accepted peer's placement digest ("" if it has none) and `NodeIdentity.nodes`."""
        self._digests[peer] = digest
        self._others.pop(peer, None)
        if nodes not in ("", self._identity.nodes):
            self._others[peer] = None

    def receive(self, placement: Placement) -> None:
        """Record the placement that an accepted peer has sent."""
        self._received[placement.digest] = placement

    def decide(self) -> Decision:
        known = Counter(filter(None, self._digests.values()))
        if known:
            return self._take(known)
        own = self._identity
        silent = [name for name in own.peers if name not in self._digests]
        if self._damaged:
            return Decision(
                wait="this node's placement file is damaged and no other node has answered with the "
                f"placement yet: start {_names(silent or own.peers)}, or restore the file from a backup"
            )
        if silent:
            return Decision(
                wait=f"a new cluster forms once all its nodes are running; start {_names(silent)}"
            )
        if self._others:
            return Decision(
                wait="a new cluster forms once all its nodes have the same node list in cluster.toml. The "
                f"lists of {_names([*self._others])} and {own.node} differ: make the files identical, "
                "and restart the node whose file was wrong"
            )
        if own.node == own.names[0]:
            placement = compute(own.cluster, new_cluster_id(self._random), own.names, own.groups)
            return Decision(placement, is_first=True)
        return Decision(wait=f"{own.names[0]} is about to place the partition groups")

    def _take(self, known: Counter[str]) -> Decision:
        ranked = known.most_common()
        if len(ranked) > 1 and ranked[0][1] == ranked[1][1]:
            holders = _names([name for name, digest in self._digests.items() if digest])
            return Decision(
                wait=f"{holders} have different placements and this node has none: stop the one whose state "
                "directory belongs to another cluster"
            )
        digest = ranked[0][0]
        placement = self._received.get(digest)
        if placement is not None:
            return Decision(placement)
        ask = tuple(name for name, theirs in self._digests.items() if theirs == digest)
        return Decision(ask=ask, wait=f"the placement is being fetched from {_names(ask)}")


class NodePlacement:
    """This node's placement, and whether the node may serve with it.

    `stored` is the placement on disk. `random` becomes the id of a new cluster.
    """

    def __init__(
        self, identity: NodeIdentity, stored: Placement | None, *, damaged: bool, random: int
    ) -> None:
        self._identity = identity
        self._use(stored)
        self._bootstrap = Bootstrap(identity, damaged=damaged, random=random)
        self._waiting = "this node has just started"
        self._cached_refusal: tuple[Placement, dict[str, str], str] | None = None

    @property
    def digest(self) -> str:
        """The placement's digest, or "" if there is no placement yet."""
        return self.placement.digest if self.placement else ""

    @property
    def cluster_id(self) -> str:
        """The cluster id, or "" if there is no placement yet."""
        return self.placement.cluster_id if self.placement else ""

    @property
    def usable(self) -> Placement | None:
        """The placement, unless cluster.toml conflicts with it."""
        return None if self._misfit else self.placement

    def heartbeat(self, peer: str, digest: str, nodes: str = "") -> None:
        """See `Bootstrap.heartbeat`."""
        self._bootstrap.heartbeat(peer, digest, nodes)

    def receive(self, message: Introduction) -> None:
        """Record the placement in an accepted peer's Introduction. Raises ValueError if it is invalid."""
        if self.placement is None and message.placement:
            fields = message.cluster_id, message.placement, message.since, message.digest, message.even
            divided = message.divided
            self._bootstrap.receive(from_rows(self._identity.cluster, *fields, divided))

    def update(self, reports: Iterable[GroupPosition], groups: Groups, *, even: bool) -> bool:
        """Update the placement from replicas' reports and the current groups. Returns whether it changed.

        `even` means that another node or the operator wants the groups to be spread evenly.
        """
        before = self.placement
        if before is None:
            return False
        updated = before.with_reports(reports)
        if not self._misfit:
            updated = updated.with_groups(groups)
        if even and not before.even:
            updated = replace(updated, even=True)
        if updated is not before:
            self._use(updated)
        return updated is not before

    def is_of_this_cluster(self, digest: str) -> bool:
        """Whether a peer with this placement digest, or none (""), is a node of this cluster."""
        return digest in ("", self.digest)

    def decide(self) -> Decision:
        """The next step towards a placement. Once one is decided, it is used from then on."""
        if self.placement is not None:
            return Decision()
        decision = self._bootstrap.decide()
        self._waiting = decision.wait
        self._use(decision.placement)
        return decision

    def refusal(self, others: Mapping[str, str]) -> str:
        """Why this node serves nothing, or "". `others`: placement digests by accepted peer."""
        if self.placement is None:
            return self._waiting
        if self._misfit:
            return self._misfit
        last = self._cached_refusal  # cached, because this runs for every message of the logs
        if last is not None and last[0] is self.placement and last[1] == others:
            return last[2]
        compared = compare_digests(self.placement.digest, others)
        differing = f"its placement differs from that of {_names(compared.differing)}"
        refusal = "" if compared.serves else differing
        self._cached_refusal = self.placement, dict(others), refusal
        return refusal

    def alerts(self, others: Mapping[str, str]) -> list[Alert]:
        """Why this node serves nothing, and which other nodes have another placement."""
        node = self._identity.node
        if self.placement is None:
            return [
                Alert("placement-waits", "placement", f"Node {node} is not serving yet: {self._waiting}.")
            ]
        if self._misfit:
            return [Alert("placement-differs", "placement", f"Node {node} is not serving: {self._misfit}.")]
        compared = compare_digests(self.placement.digest, others)
        if not compared.differing:
            return []
        consequence = "" if compared.serves else f" Until then, {node} is not serving."
        text = (
            f"Nodes {node} and {_names(compared.differing)} belong to different clusters. Their cluster.toml "
            "is the same, but one has the state directory of another cluster. Stop that node, move its "
            "whole state directory aside (do not delete it), and start it again; it then copies the groups "
            f"from the other nodes.{consequence}"
        )
        return [Alert("placement-differs", "placement", text)]

    def _use(self, placement: Placement | None) -> None:
        own = self._identity
        self.placement = placement
        self._misfit = misfit(placement, own.cluster, own.names, own.groups) if placement else ""


def _names(nodes: Sequence[str]) -> str:
    return ", ".join(nodes)
