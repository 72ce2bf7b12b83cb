"""Groups of which this node has no replica any more, and what its disk still says about them.

Guards the second half of rule 16. Without it a node that was away could wait for ever: if the present nodes
of the group have lost their disks, only those that left earlier know that its roster is over.
"""

from __future__ import annotations

from connserver.protocol.ids import GroupId
from gossip.consensus.protocol import NEVER_INSTALLED, NOWHERE, ReplicaMessage, Roster, roster_of
from gossip.consensus.records import DurableGroup, Phase


class Released:
    """By group. A group that is LOST here has told this node of no later roster."""

    def __init__(self) -> None:
        self._groups: dict[GroupId, DurableGroup] = {}
        self._told_at: dict[tuple[str, GroupId], float] = {}

    @staticmethod
    def holds_nothing(node: str, durable: DurableGroup) -> bool:
        """Whether the disk of a node says only that it has left, or has not begun to copy."""
        is_empty = (durable.phase, durable.log_view) == (Phase.OPEN, NEVER_INSTALLED)
        return is_empty and node not in durable.placement

    def add(self, group: GroupId, durable: DurableGroup) -> None:
        """There is no replica of this group any more."""
        self._groups[group] = durable

    def take(self, group: GroupId) -> DurableGroup | None:
        """There will be a replica again."""
        return self._groups.pop(group, None)

    def answer(self, sender: str, message: ReplicaMessage, now: float, period: float) -> Roster | None:
        """The present roster as far as this node knows it, for a sender that goes by an earlier one."""
        known = self._groups.get(message.group)
        if known is None or known.phase is not Phase.OPEN:
            return None
        if (message.era, roster_of(message.view)) >= (known.era, roster_of(known.view)):
            return None
        asked = sender, message.group
        if now - self._told_at.get(asked, float("-inf")) < period:
            return None
        self._told_at[asked] = now
        return Roster(message.group, known.era, known.view, known.placement, NOWHERE, 0)
