"""What a player has recently said and reported: the evidence for reports, and the limits that protect it.

The record is bounded, so a player could flush an insult out of it with harmless lines. Recent lines are
therefore never dropped. A player who fills the record with them has to wait.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import ceil
from typing import Final, TypedDict

from connserver import Context, Object, Plugin, Refused
from connserver.parts import part
from connserver.parts.moderation.penalties import Penalties
from connserver.parts.part import Part

QUOTED_LINES: Final = 5
"""The number of most recent lines that each report quotes. They are kept however old they are."""
MAX_EVIDENCE_BYTES: Final = 8192
MAX_POSTED_BYTES: Final = 4 * MAX_EVIDENCE_BYTES
"""Leaves room for the lines that are on their way from a room when the guard begins to refuse."""
PROTECTED_S: Final = 180.0
"""How long a line cannot be displaced."""
RETENTION_S: Final = 900.0
"""Older lines are dropped when the player next speaks, except for the `QUOTED_LINES`."""
MAX_REPORTS_PER_DAY: Final = 30
DAY_S: Final = 86_400.0
_LINE_OVERHEAD_BYTES: Final = 16


class SaidLine(TypedDict):
    text: str
    at: float


@part.kind("activity", index=["player"], undo="skip")
class Activity(Object):
    """A player's recent lines and the times of their recent reports, in the player's partition."""

    player: str
    said: list[SaidLine] = []  # copied for each object
    reported_at: list[float] = []

    def record_line(self, text: str, now: float) -> None:
        """Keep a line as evidence, or raise `Refused` if there is no room for it yet."""
        lines = _trimmed([*self.said, SaidLine(text=text, at=now)], now)
        _refuse_excess(lines, now)
        self.said = lines

    def record_posted_line(self, text: str, now: float) -> None:
        """Keep a line that can no longer be refused. The guard refuses the following ones instead."""
        lines = _trimmed([*self.said, SaidLine(text=text, at=now)], now)
        if size_of(line["text"] for line in lines) <= MAX_POSTED_BYTES:
            self.said = lines

    def record_report(self, now: float) -> None:
        """Count a report by this player, or raise `Refused` if the daily limit is reached."""
        times = [at for at in self.reported_at if at > now - DAY_S]
        if len(times) >= MAX_REPORTS_PER_DAY:
            reason = f"you can send {MAX_REPORTS_PER_DAY} reports a day; try again later"
            raise Refused("too_many", reason, retry_after_ms=ceil(1000 * (times[0] + DAY_S - now)))
        self.reported_at = [*times, now]


class Evidence(Part):
    """Keeps each player's `Activity`. Stored data can have the lines in the conduct instead."""

    _Activity = Activity

    def __init__(self, plugin: Plugin, name: str, penalties: Penalties) -> None:
        self._penalties = penalties
        super().__init__(plugin, name)

    def activity(self, ctx: Context, player: str) -> Activity | None:
        """Return the activity of a player in this partition, if there is one."""
        return next(iter(ctx.objects.where(self._Activity, player=player)), None)

    def ensure_activity(self, ctx: Context, me: Object) -> Activity:
        """Return the activity of the player `me`, which is created if necessary."""
        activity = self.activity(ctx, me.named)
        if activity is None:
            activity = ctx.objects.create(self._Activity, near=me, player=me.named)
        return activity

    def has_spoken(self, ctx: Context, player: str) -> bool:
        """Whether the player's activity contains a line."""
        activity = self.activity(ctx, player)
        return activity is not None and bool(activity.said)

    def predates_index(self, ctx: Context, me: Object) -> bool:
        """Whether the player last spoke under release 0.3.0, whose holders did not register."""
        conduct = self._penalties.conduct(ctx, me.named)
        return conduct is not None and bool(conduct.said)

    def record_speech(self, ctx: Context, me: Object, text: str) -> None:
        """Keep a line of the player `me` as evidence, or raise `Refused` if the player writes too much."""
        activity = self.ensure_activity(ctx, me)
        old_conduct = self._penalties.conduct(ctx, me.named)
        if old_conduct is not None and old_conduct.said:
            activity.said += [SaidLine(text=line, at=0.0) for line in old_conduct.said]
            old_conduct.said = []
        activity.record_line(text, ctx.now)

    @part.internal("record-posted")
    def record_posted(self, ctx: Context, me: Object, text: str) -> None:
        """Keep a line that the player `me` has posted in another partition."""
        self.ensure_activity(ctx, me).record_posted_line(text, ctx.now)

    @part.guard("reject-flood", "speech")
    def _reject_flood(self, ctx: Context, me: Object) -> None:
        if (activity := self.activity(ctx, me.named)) is not None:
            _refuse_excess(_trimmed(list(activity.said), ctx.now), ctx.now)

    @part.internal("recent-lines")
    def recent_lines(self, ctx: Context, me: Object) -> list[str]:
        """Return the recorded lines of the player `me`, oldest first."""
        conduct = self._penalties.conduct(ctx, me.named)
        activity = self.activity(ctx, me.named)
        recorded = [line["text"] for line in activity.said] if activity else []
        return [*conduct.said, *recorded] if conduct else recorded

    @part.hook("delete-activity", "on_delete")
    def _delete_activity(self, ctx: Context, user: str) -> None:
        if (activity := self.activity(ctx, user)) is not None:
            ctx.objects.delete(activity)


def _trimmed(lines: list[SaidLine], now: float) -> list[SaidLine]:
    """Remove the lines that have expired, and those that do not fit and are no longer protected."""
    while len(lines) > QUOTED_LINES and lines[0]["at"] < now - RETENTION_S:
        del lines[0]
    size = size_of(line["text"] for line in lines)
    while size > MAX_EVIDENCE_BYTES and len(lines) > 1 and lines[0]["at"] + PROTECTED_S <= now:
        size -= size_of([lines.pop(0)["text"]])
    return lines


def _refuse_excess(trimmed: list[SaidLine], now: float) -> None:
    if len(trimmed) > 1 and size_of(line["text"] for line in trimmed) > MAX_EVIDENCE_BYTES:
        wait_s = trimmed[0]["at"] + PROTECTED_S - now
        reason = f"you are sending messages too quickly; wait {ceil(wait_s)} s"
        raise Refused("too_fast", reason, retry_after_ms=ceil(1000 * wait_s))


def size_of(texts: Iterable[str]) -> int:
    """Return the approximate number of bytes that these strings occupy in an object or a reply."""
    return sum(len(text.encode()) + _LINE_OVERHEAD_BYTES for text in texts)
