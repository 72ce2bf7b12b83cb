"""Decides when to connect to another node again, and at which address. Pure; times in seconds.

While the `host` or port of a node changes, it is at the address of the former settings or of those in force.
A silent node is looked for at both in turn. That takes longer than others need to call the link cut or the
node dead, so what is known of it counts at once: one that has stopped comes back with the settings in force,
and the record of a living one, which third nodes pass on, says which it uses.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from msgspec import Struct

from connserver.config.in_force import InForce
from connserver.config.shared import address_in
from connserver.limits import GOSSIP_RECONNECT_MS
from gossip.effects import Reconnect
from gossip.membership.cluster_state import ClusterState

SILENT_S: Final = GOSSIP_RECONNECT_MS / 1000


class Search(Struct):
    """For one node. `settings`: those whose address is used. `since`: its last message, or the last
    connection. `followed`: its incarnation and the settings that it was last known to use."""

    settings: str
    since: float
    followed: tuple[int, str] | None = None


class PeerSearch:
    """`running`: the settings with which this process has started."""

    def __init__(self, peers: Iterable[str], running: str, now: float) -> None:
        self._searches = {peer: Search(running, now) for peer in peers}

    def heard(self, peer: str, now: float) -> None:
        """Something has arrived from the address of this node."""
        self._searches[peer].since = now

    def update(
        self, cluster: ClusterState, known: InForce, receives_from: Collection[str], now: float
    ) -> list[Reconnect]:
        """The connections to replace now. `receives_from`: the nodes whose own heartbeats arrive here."""
        found = []
        for peer, search in self._searches.items():
            expected = _expected(cluster, known, peer, is_heard=peer in receives_from)
            other = ""
            if expected and (news := (cluster.incarnations[peer], expected)) != search.followed:
                search.followed = news
                other = _elsewhere(peer, search.settings, [expected])
            if other or now - search.since >= SILENT_S:
                other = other or _elsewhere(peer, search.settings, [known.text, known.former])
                search.settings, search.since = other or search.settings, now
                found.append(Reconnect(peer, search.settings))
        return found


def _expected(cluster: ClusterState, known: InForce, peer: str, *, is_heard: bool) -> str:
    """The settings at whose address a node is, or will be; "" if that is unknown or needs no search."""
    if cluster.states[peer] == "stopped":
        return known.text
    use = cluster.settings_of(peer)
    if use is None or is_heard:
        return ""
    return known.text if use.running == known.digest else known.former


def _elsewhere(peer: str, used: str, texts: Iterable[str]) -> str:
    """The first of these settings in which a node has another address than in `used`, or ""."""
    return next((text for text in texts if address_in(text, peer) not in (None, address_in(used, peer))), "")
