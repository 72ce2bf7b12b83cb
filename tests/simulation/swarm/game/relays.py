"""A relay for an engine's own multiplayer."""

from connserver.parts import Relay

from .ledger import plugin

Relay(plugin, "relay", players=3)
