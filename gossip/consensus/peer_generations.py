"""The generation of each peer: the highest one received, and the one on disk.

Upholds the first part of rule 8: messages of an old generation are recognised, and those of a new one are
held back until it is durable. `ReplicaHost` does the writing and processes the messages.
"""

from __future__ import annotations

from collections.abc import Mapping

from gossip.consensus.protocol import ReplicaMessage

MAX_HELD_BUNDLES = 256
"""The most bundles held for a peer while its new generation is being written. Further ones are dropped, and
repair makes up for them."""


class PeerGenerations:
    """Tracks generations by peer. `on_disk` is what this node would find after a restart."""

    def __init__(self, on_disk: Mapping[str, int]) -> None:
        self._highest = dict(on_disk)
        self._on_disk = dict(on_disk)
        self._writing: dict[str, int] = {}  # peer: the write that contains its highest generation
        self._held: dict[str, list[tuple[int, tuple[ReplicaMessage, ...]]]] = {}

    def on_disk(self, peer: str) -> int:
        """The generation of a peer that is on disk; 0 if there is none."""
        return self._on_disk.get(peer, 0)

    def is_current(self, peer: str, generation: int) -> bool:
        """Whether messages of this generation are processed: it is the highest received, and on disk."""
        return generation == self._highest.get(peer, 0) and peer not in self._writing

    def is_outdated(self, peer: str, generation: int) -> bool:
        """Whether a higher generation of this peer was received."""
        return generation < self._highest.get(peer, 0)

    def is_new(self, peer: str, generation: int) -> bool:
        """Whether this is the highest generation so far, which has to be written: see `written_by`."""
        return generation > self._highest.get(peer, 0)

    def written_by(self, peer: str, generation: int, write: int) -> None:
        """Record that `write` stores a new generation, and drop the bundles held for the previous one."""
        self._highest[peer] = generation
        self._writing[peer] = write
        self._held[peer] = []

    def hold(self, peer: str, generation: int, messages: tuple[ReplicaMessage, ...]) -> None:
        """Keep a bundle until its generation is on disk, if there is room."""
        held = self._held[peer]
        if len(held) < MAX_HELD_BUNDLES:
            held.append((generation, messages))

    def written(self, upto: int) -> list[str]:
        """Return the peers whose generation is durable now that all writes up to `upto` are."""
        return [peer for peer, write in self._writing.items() if write <= upto]

    def release(self, peer: str) -> list[tuple[ReplicaMessage, ...]]:
        """Accept a peer's latest generation as durable, and return the bundles held for it."""
        del self._writing[peer]
        present = self._on_disk[peer] = self._highest[peer]
        return [messages for generation, messages in self._held.pop(peer) if generation == present]

    def check_invariants(self) -> None:
        assert self._writing.keys() == self._held.keys()
        assert all(self._on_disk.get(peer, 0) <= highest for peer, highest in self._highest.items())
        assert all(self._highest[peer] > self._on_disk.get(peer, 0) for peer in self._writing)
        assert all(len(held) <= MAX_HELD_BUNDLES for held in self._held.values())
