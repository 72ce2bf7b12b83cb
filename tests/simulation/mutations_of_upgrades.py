"""Bugs that use something new while an older release still runs, or may come back."""

from __future__ import annotations

from typing import Any

from connserver.protocol.records import Row, replace
from gossip.wal import encoding
from tests.simulation import upgrades
from tests.simulation.mutation_table import Patch, mutation


class NextMessage(Row, tag=127):
    """Stands for a message that the last release lacks."""


@mutation("new_message_early", "the last release is sent a message that it does not know", "upgrade")
def _() -> list[Patch]:
    original = upgrades.UpgradeWorld.carry

    def carry(self: Any, source: Any, target: Any, effect: Any) -> Any:
        if self.is_older(target) and not self.is_older(source):
            effect = replace(effect, messages=(*effect.messages, NextMessage()))
        return original(self, source, target, effect)

    return [(upgrades.UpgradeWorld, "carry", carry)]


@mutation("new_format_early", "the log has a new format before the level has risen", "upgrade")
def _() -> list[Patch]:
    new = encoding.FORMAT + 1
    return [(upgrades, "at", lambda level, formats: new), (encoding, "READABLE", (*encoding.READABLE, new))]
