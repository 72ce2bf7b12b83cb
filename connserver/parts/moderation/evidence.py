"""What a player has recently said and reported: the evidence for reports, and the limits that protect it.

The record is bounded, so a player could flush an insult out of it with harmless lines. Recent lines are
therefore never dropped. A player who fills the record with them has to wait.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import ceil
from typing import Final, TypedDict

from connserver import Object, Refused

LAST_LINES: Final = 5
"""The lines that are kept however old they are, and that each report quotes."""
EVIDENCE_BYTES: Final = 8192
PROTECTED_S: Final = 180.0
"""How long a line cannot be displaced."""
KEPT_S: Final = 900.0
"""Older lines are dropped when the player next speaks, except for the `LAST_LINES`."""
REPORTS_PER_DAY: Final = 30
DAY_S: Final = 86_400.0
_LINE_OVERHEAD_BYTES: Final = 16


class SaidLine(TypedDict):
    text: str
    at: float


class RecentActivity(Object):
    """The fields and rules of the kind `NAME-activity`."""

    player: str
    said: list[SaidLine] = []  # noqa: RUF012  # copied for each object
    reported_at: list[float] = []  # noqa: RUF012

    def record_line(self, text: str, now: float) -> None:
        """Keep a line as evidence, or raise `Refused` if there is no room for it yet."""
        lines = [*self.said, SaidLine(text=text, at=now)]
        while len(lines) > LAST_LINES and lines[0]["at"] < now - KEPT_S:
            del lines[0]
        size = size_of(line["text"] for line in lines)
        while size > EVIDENCE_BYTES and len(lines) > 1:
            oldest = lines.pop(0)
            if (wait_s := oldest["at"] + PROTECTED_S - now) > 0:
                reason = f"you are writing too much; wait {ceil(wait_s)} s"
                raise Refused("too_fast", reason, retry_after_ms=ceil(1000 * wait_s))
            size -= size_of([oldest["text"]])
        self.said = lines

    def record_report(self, now: float) -> None:
        """Count a report by this player, or raise `Refused` if the daily limit is reached."""
        times = [at for at in self.reported_at if at > now - DAY_S]
        if len(times) >= REPORTS_PER_DAY:
            reason = f"you can send {REPORTS_PER_DAY} reports a day; try again later"
            raise Refused("too_many", reason, retry_after_ms=ceil(1000 * (times[0] + DAY_S - now)))
        self.reported_at = [*times, now]


def size_of(texts: Iterable[str]) -> int:
    """The approximate number of bytes that these texts take up in an object or a reply."""
    return sum(len(text.encode()) + _LINE_OVERHEAD_BYTES for text in texts)
