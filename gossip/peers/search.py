"""Decides when to reconnect to another node, and at which address. No I/O; times are in seconds.

While a node's host or port is being changed, it is at the address in either the previous or the active
settings. A silent node is tried at each in turn. That is slower than declaring the link cut or the node dead,
so any available information is used at once: a stopped node will return with the active settings, and a live
node's record, which third nodes pass on, says which settings it uses.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from msgspec import Struct

from connserver.config.active_settings import InForce
from connserver.config.shared import address_in
from connserver.limits import GOSSIP_RECONNECT_MS
from gossip.effects import Reconnect
from gossip.membership.cluster_state import ClusterState

RECONNECT_AFTER_S: Final = GOSSIP_RECONNECT_MS / 1000


class Search(Struct):
    """The search for one node. `settings` supply the address in use. `since` is the time of its last message
    or the last connection attempt. `last_known` is its incarnation and the settings it was last known to use.
    """

    settings: str
    since: float
    last_known: tuple[int, str] | None = None


class PeerSearch:
    """Tracks the address to use for each peer. `running` are the settings that this process started with."""

    def __init__(self, peers: Iterable[str], running: str, now: float) -> None:
        self._searches = {peer: Search(running, now) for peer in peers}

    def heard(self, peer: str, now: float) -> None:
        """Record that something has arrived from a peer's address."""
        self._searches[peer].since = now

    def update(
        self, cluster: ClusterState, known: InForce, receives_from: Collection[str], now: float
    ) -> list[Reconnect]:
        """The connections to replace now. `receives_from`: the nodes whose own heartbeats arrive here."""
        reconnects = []
        for peer, search in self._searches.items():
            expected = _expected(cluster, known, peer, is_heard=peer in receives_from)
            other = ""
            if expected and (current := (cluster.incarnations[peer], expected)) != search.last_known:
                search.last_known = current
                other = _elsewhere(peer, search.settings, [expected])
            if other or now - search.since >= RECONNECT_AFTER_S:
                other = other or _elsewhere(peer, search.settings, [known.text, known.former])
                search.settings, search.since = other or search.settings, now
                reconnects.append(Reconnect(peer, search.settings))
        return reconnects


def _expected(cluster: ClusterState, known: InForce, peer: str, *, is_heard: bool) -> str:
    """The settings that give a node's current or next address; "" if unknown or no search is needed."""
    if cluster.states[peer] == "stopped":
        return known.text
    use = cluster.settings_of(peer)
    if use is None or is_heard:
        return ""
    return known.text if use.running == known.digest else known.former


def _elsewhere(peer: str, used: str, texts: Iterable[str]) -> str:
    """The first of these settings that gives a node a different address than `used` does, or ""."""
    return next((text for text in texts if address_in(text, peer) not in (None, address_in(used, peer))), "")
