"""The operations of `partition.features.sessions.capacity`, which are all volatile."""

from __future__ import annotations

from partition.messages.operations import Operation


class SlotReport(Operation, tag="slots.report"):
    """Tells the first group how many players a group has, and how many more it may still admit (`slots`).

    `line` samples the group's waiting line as (rank from 1, time of arrival), and ends with its last login.
    """

    group: int
    sent_at: float
    players: int
    slots: int
    line: list[tuple[int, float]]


class SlotGrant(Operation, tag="slots.grant"):
    """Announces the limit, and answers the report of the time `report`, if any.

    `slots` replaces the slots of that report. `places` has the samples' places in the whole line, as far as
    they are known. `opens` ends the hold of a restore, because an operator has switched the limit off.
    """

    limit: int
    report: float | None = None
    slots: int = 0
    places: tuple[int, ...] = ()
    opens: bool = False


class PassSlot(Operation, tag="slots.pass"):
    """Lets a user skip the line, because a player has logged out to sign in as that user."""

    user: int
