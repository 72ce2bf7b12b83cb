"""The failure detector: tracks which nodes are alive from their heartbeats. No I/O; monotonic seconds.

Invariants:

* A node is silent only if no node receives its heartbeats. Each heartbeat contains the newest (incarnation,
  number) that its sender knows of other nodes (see `relay`), so a broken link makes no node look dead.
* Any newer heartbeat ends a suspicion, but a node that was declared dead stays dead in that incarnation. It
  comes back by raising its incarnation, so stale information about it is never mistaken for current.
* A process that was itself blocked does not count that time as silence of the others.
* An incarnation belongs to one process. Another one with the same name gets a higher one only when the first
  is gone (see `duplicate_node`).

    ALIVE ──silent for suspect_s, or reported so──▶ SUSPECT ──silent for dead_s, or reported so──▶ DEAD
      ▲ ▲                                              │                                            │
      │ └──────────────── newer heartbeat ─────────────┘       it announced its exit: STOPPED       │
      └───────────────────────────────── higher incarnation ───────────────────────────────────────┘

Suspicion and refutation are those of SWIM (Das, Gupta, Motivala 2002); the numbers that nodes pass on are
those of van Renesse's gossip-style failure detector (1998).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from enum import Enum

from msgspec import Struct

from connserver.cluster.messages import Heartbeat, Sighting
from connserver.limits import GOSSIP_DEAD_MS, GOSSIP_HEARTBEAT_MS, GOSSIP_SUSPECT_MS, INCARNATION_LIMIT
from connserver.protocol.records import replace
from gossip.membership.duplicate_node import DuplicateNodeDetector


class NodeState(Enum):
    """The state of a node, as far as this one knows."""

    ALIVE = "alive"
    SUSPECT = "suspect"
    DEAD = "dead"
    STOPPED = "stopped"


GONE = frozenset({NodeState.DEAD, NodeState.STOPPED})
REFUSAL_S = 3.0
"""How long a dead node may refuse connections before a firewall is suspected. A restart takes less."""


class MembershipTiming(Struct, frozen=True, kw_only=True):
    """In seconds. `suspect_s` and `dead_s` both count from the last heartbeat."""

    heartbeat_s: float = GOSSIP_HEARTBEAT_MS / 1000
    suspect_s: float = GOSSIP_SUSPECT_MS / 1000
    dead_s: float = GOSSIP_DEAD_MS / 1000

    def with_pause(self, pause_s: float) -> MembershipTiming:
        """The timing for heartbeats that are `pause_s` further apart (see `pacing`)."""
        return replace(self, suspect_s=self.suspect_s + 2 * pause_s, dead_s=self.dead_s + 4 * pause_s)


class NodeChanged(Struct, frozen=True):
    """A node's state or incarnation has changed. `cause` is for the log."""

    node: str
    state: NodeState
    incarnation: int
    cause: str


class RaiseIncarnation(Struct, frozen=True):
    """This node must store `incarnation` on disk and then call `raised`.

    `overtaken` means that an earlier process with this node's name had a higher incarnation. Otherwise other
    nodes have declared this one dead.
    """

    incarnation: int
    overtaken: bool


Outcome = NodeChanged | RaiseIncarnation


class PeerNode(Struct):
    """What is known of another node."""

    name: str
    progress_at: float
    """When this node learned of its newest heartbeat."""
    received_at: float = float("-inf")
    """When its last heartbeat arrived here directly."""
    state: NodeState = NodeState.SUSPECT
    incarnation: int = 0
    number: int = 0
    process: str = ""
    """Which process has this incarnation."""
    declared_dead: bool = False
    """Alive here, but another node has declared this incarnation dead."""


class Membership:
    """The state of every other node of the cluster."""

    def __init__(
        self,
        node: str,
        peers: Iterable[str],
        incarnation: int,
        timing: MembershipTiming,
        now: float,
        process: str = "",
    ) -> None:
        self.node = node
        self.incarnation = incarnation
        self.number = 0
        self.peers = {name: PeerNode(name, progress_at=now) for name in peers}
        self.duplicates = DuplicateNodeDetector(process, proof_s=timing.suspect_s, silent_s=timing.dead_s)
        self._refusing: set[str] = set()
        """Nodes whose host refuses connections, because of a firewall or their gossip process's exit."""
        self._failures: dict[str, tuple[int, str]] = {}
        """By node: the incarnation of a process that had to exit, and its reason."""
        self._timing = timing
        self._ticked_at = now
        self.late_s = 0.0
        """How late the last tick was, if that was more than one interval."""
        assert node not in self.peers

    # --- for this node's heartbeats -------------------------------------------------------------

    def next_number(self) -> int:
        """The number of the next heartbeat."""
        self.number += 1
        return self.number

    def sightings(self, names: Collection[str]) -> list[Sighting]:
        """The sightings of these peers, except those without any known heartbeat."""
        return [
            Sighting(
                node=peer.name,
                incarnation=peer.incarnation,
                number=peer.number,
                state=peer.state.value,
                declared_dead=peer.declared_dead,
                process=peer.process,
            )
            for peer in self.peers.values()
            if peer.incarnation and peer.name in names
        ]

    def receives_from(self, now: float) -> list[str]:
        """The nodes whose own heartbeats arrive here."""
        return [peer.name for peer in self.peers.values() if now - peer.received_at < self._timing.suspect_s]

    def raised(self, incarnation: int) -> None:
        """Adopt the incarnation of a RaiseIncarnation, which is now on disk. Heartbeat numbers restart at
        1."""
        assert incarnation > self.incarnation
        self.incarnation = incarnation
        self.number = 0

    # --- events ---------------------------------------------------------------------------------

    def receive(self, sender: str, heartbeat: Heartbeat, now: float) -> list[Outcome]:
        """Process a heartbeat from `sender` itself. One of an earlier incarnation changes nothing."""
        peer = self.peers[sender]
        if not _can_be_node(peer, heartbeat.incarnation, heartbeat.process):
            return []
        peer.received_at = now
        outcomes: list[Outcome] = []
        state = NodeState.STOPPED if heartbeat.leaving else NodeState.ALIVE
        newest = heartbeat.incarnation, heartbeat.number
        self._learn(peer, newest, heartbeat.process, state, "heartbeat", now, outcomes)
        for sighting in heartbeat.sightings:
            if sighting.node == self.node:
                self.duplicates.reported(sighting, now, accepted=True)
                self._refute(sighting, now, outcomes)
            elif sighting.node in self.peers and sighting.node != sender:
                self._learn_from(sender, sighting, now, outcomes)
        return outcomes

    def on_partial_message(self, sender: str, now: float) -> None:
        """Handle a chunk of a long message, behind which its sender's heartbeats are queued."""
        peer = self.peers[sender]
        peer.progress_at = peer.received_at = now

    def note_failure(self, sender: str, incarnation: int, reason: str) -> None:
        """Record why a node's process has to exit."""
        self._failures[sender] = incarnation, reason

    def note_refusing(self, name: str, *, refuses: bool) -> None:
        """Record whether a node's host refuses connections to its gossip process."""
        if refuses:
            self._refusing.add(name)
        else:
            self._refusing.discard(name)

    def tick(self, now: float) -> list[Outcome]:
        """Suspect silent nodes, and declare those dead that have been silent for longer."""
        timing = self._timing
        late = now - self._ticked_at - timing.heartbeat_s
        self._ticked_at = now
        self.late_s = late if late > timing.heartbeat_s else 0.0
        for peer in self.peers.values():
            peer.progress_at = min(now, peer.progress_at + self.late_s)
            peer.received_at = min(now, peer.received_at + self.late_s)
        outcomes: list[Outcome] = []
        for peer in self.peers.values():
            silent = now - peer.progress_at
            if peer.state not in GONE and silent >= timing.dead_s:
                self._set_state(peer, NodeState.DEAD, _silence(peer, timing.dead_s), outcomes)
            elif peer.state is NodeState.ALIVE and silent >= timing.suspect_s:
                self._set_state(peer, NodeState.SUSPECT, _silence(peer, timing.suspect_s), outcomes)
        return outcomes

    def state(self, name: str) -> NodeState:
        """The state of any node; this one is alive."""
        return NodeState.ALIVE if name == self.node else self.peers[name].state

    def incarnation_of(self, name: str) -> int:
        """The highest known incarnation of any node; 0 if no heartbeat of it is known."""
        return self.incarnation if name == self.node else self.peers[name].incarnation

    def failures(self) -> dict[str, str]:
        """Why gossip processes had to exit, for the nodes that have not started again since."""
        return {
            name: reason
            for name, (incarnation, reason) in self._failures.items()
            if incarnation == self.incarnation_of(name)
        }

    def is_isolated(self, local_nodes: Collection[str]) -> bool:
        """Whether all other nodes have fallen silent, and nothing shows that their processes have exited.

        `local_nodes` run on this host, so the network cannot explain their silence.
        """
        silent = [peer for peer in self._vanished(local_nodes) if peer.name not in self._refusing]
        return len(silent) == len(self.peers) > 1

    def may_be_cut_off(self, local_nodes: Collection[str]) -> bool:
        """Whether this node is alone, while enough others for a quorum may be serving without it.

        A firewall that rejects connections looks like an exit. But a supervisor restarts a process that has
        exited, so a refusal explains a node's silence only for REFUSAL_S.
        """
        if any(peer.state not in GONE for peer in self.peers.values()):
            return False
        explained_since = self._ticked_at - self._timing.dead_s - REFUSAL_S
        unexplained = [
            peer
            for peer in self._vanished(local_nodes)
            if peer.name not in self._refusing or peer.progress_at <= explained_since
        ]
        return len(unexplained) > 1

    def _vanished(self, local_nodes: Collection[str]) -> list[PeerNode]:
        """The nodes of other hosts that have fallen silent without announcing a stop or a failure."""
        return [
            peer
            for peer in self.peers.values()
            if peer.state is NodeState.DEAD
            and peer.incarnation
            and peer.name not in local_nodes
            and self._failures.get(peer.name, (0, ""))[0] != peer.incarnation
        ]

    # --- details --------------------------------------------------------------------------------

    def _learn_from(self, sender: str, sighting: Sighting, now: float, outcomes: list[Outcome]) -> None:
        peer = self.peers[sighting.node]
        if not _can_be_node(peer, sighting.incarnation, sighting.process):
            return
        known = (peer.incarnation, peer.number)
        reported = (sighting.incarnation, sighting.number)
        if reported <= known and sighting.state == "alive" and not sighting.declared_dead:
            return  # nearly all sightings
        state = NodeState(sighting.state)
        cause = f"reported by {sender}"
        if reported > known:
            self._learn(peer, reported, sighting.process, state, cause, now, outcomes)
        elif reported == known and state not in (NodeState.ALIVE, peer.state) and peer.state not in GONE:
            self._set_state(peer, state, cause, outcomes)
        if sighting.incarnation == peer.incarnation and peer.state not in GONE:
            # The sender's verdict is final, so pass it on until the node hears of it and refutes it.
            peer.declared_dead = peer.declared_dead or sighting.declared_dead or state in GONE

    def _learn(
        self,
        peer: PeerNode,
        newest: tuple[int, int],
        process: str,
        state: NodeState,
        cause: str,
        now: float,
        outcomes: list[Outcome],
    ) -> None:
        """Adopt a process's (incarnation, number) and its state, if they are newer than the known ones."""
        if newest <= (peer.incarnation, peer.number):
            return
        is_new_incarnation = newest[0] > peer.incarnation
        peer.incarnation, peer.number = newest
        peer.process = process
        if is_new_incarnation:
            peer.declared_dead = False
        elif peer.state in GONE:
            return  # final for this incarnation
        if state not in (NodeState.DEAD, NodeState.SUSPECT):
            peer.progress_at = now
        if state is not peer.state or is_new_incarnation:
            self._set_state(peer, state, cause, outcomes)

    def _refute(self, sighting: Sighting, now: float, outcomes: list[Outcome]) -> None:
        """Raise this node's incarnation if another node has declared it dead, or knows an earlier process
        that had the same or a higher one."""
        overtaken = sighting.process != self.duplicates.own
        is_dead = sighting.declared_dead or NodeState(sighting.state) in GONE
        must_raise = is_dead or (overtaken and self.duplicates.is_silent(now))
        if must_raise and self.incarnation <= sighting.incarnation < INCARNATION_LIMIT - 1:
            outcomes.append(RaiseIncarnation(sighting.incarnation + 1, overtaken))

    def _set_state(self, peer: PeerNode, state: NodeState, cause: str, outcomes: list[Outcome]) -> None:
        peer.state = state
        if state in GONE:
            peer.declared_dead = False
        outcomes.append(NodeChanged(peer.name, state, peer.incarnation, cause))

    def check_invariants(self) -> None:
        assert 0 < self.incarnation < INCARNATION_LIMIT
        for peer in self.peers.values():
            assert (peer.incarnation == 0) == (peer.number == 0), peer
            assert peer.state is not NodeState.ALIVE or peer.incarnation, peer
            assert not (peer.declared_dead and peer.state in GONE), peer


def _can_be_node(peer: PeerNode, incarnation: int, process: str) -> bool:
    """Whether this process can be the node: it is the known one, or has a higher incarnation."""
    return incarnation > peer.incarnation or (incarnation, process) == (peer.incarnation, peer.process)


def _silence(peer: PeerNode, limit_s: float) -> str:
    if not peer.incarnation:
        return "no heartbeat since this node started"
    return f"no node has received a heartbeat for {limit_s:g} s"
