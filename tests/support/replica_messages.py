"""Injects and inspects the messages between replicas on a `Stage`."""

from __future__ import annotations

from gossip.consensus.protocol import Entry, entry_crc
from tests.simulation.stage import GROUP, Stage


def silences(stage: Stage, name: str) -> list[float]:
    """Return the seconds since a replica last heard from each peer, after `status` has updated its clock."""
    stage.sets[name].status(GROUP)
    replica = stage.replica(name)
    return [replica.now - peer.contact_at for peer in replica.peers.values()]


def entry(op: int, view: int, text: str = "x") -> Entry:
    """Return an entry written by the primary of `view`."""
    payload = text.encode()
    return Entry(op, view, entry_crc(op, payload), payload)


def arrived(stage: Stage, source: str, target: str, kind: str) -> int:
    """Count the messages of a type that have arrived."""
    return sum(line.startswith(f"{source} > {target}: {kind} ") for line in stage.lines)


def inject(stage: Stage, source: str, target: str, message: object) -> None:
    """Deliver a message that no replica of this stage would send now."""
    stage.receive(source, target, stage.sets[source].generation, (message,))  # type: ignore[arg-type]
    stage.deliver()
