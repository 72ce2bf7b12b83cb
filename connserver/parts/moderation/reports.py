"""The queue of player reports that the moderators of `Moderation` review.

All reports are in the partition of one *queue* object (stored as `NAME-desk`), with a *case* for each
reported player. A case gets the next number whenever it gains a reporter, and cases are indexed by pages of
consecutive numbers. The case of an erased player is on no page, so moderators do not see it until the login
name returns.

Invariant: no report displaces another report or its evidence. What does not fit is refused or only counted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any, ClassVar, Final, TypedDict

from connserver import Context, Object, Plugin, Ref, Refused, Reply, Result
from connserver.errors import StateChanged
from connserver.parts import part
from connserver.parts.mentions import Holder, LoginName, Mentions, is_pseudonym, pseudonym_of
from connserver.parts.moderation.evidence import DAY_S, QUOTED_LINES, Evidence, size_of
from connserver.parts.moderation.penalties import clean_reason
from connserver.parts.part import Part
from connserver.protocol.names import DISMISS, LIST_REPORTS

MAX_CASES: Final = 10_000
OCCASIONAL_REPORTS: Final = 3
"""Half of the queue is reserved for each player's first reports of a day, so a few players cannot fill it."""
STALE_AFTER_S: Final = 30 * DAY_S
"""A case without a new report for this long can be evicted when the queue is full."""
MAX_REPORTS: Final = 20
"""The number of reports that a case stores. Its `count` includes later ones."""
MAX_CASE_EVIDENCE_BYTES: Final = 32_768
PAGE_SIZE: Final = 100
NO_PAGE: Final = -1
MAX_REPLY_BYTES: Final = 262_144
ERASED_REASON: Final = "(erased with the reported player's account)"


class Report(TypedDict):
    """One player's report. `said`: the reported player's last lines at that time."""

    by: str
    because: str
    at: float
    said: list[str]


class ReportedCase(TypedDict):
    """The reports about one player, as moderators see them."""

    number: int
    name: str
    count: int
    reports: list[Report]
    said: list[str]


class DismissedCase(TypedDict):
    """`result`: whether the player had an open case."""

    result: bool


class ReportedCases(TypedDict):
    """A page of cases. `next` is 0 on the last one."""

    reports: list[ReportedCase]
    next: int


class Reports(Part):
    """Collects reports with their evidence, and lists them for moderators."""

    @part.kind("desk", undo="skip")
    class Queue(Object):
        last: int = 0  # the highest case number so far
        pages: dict[str, int] = {}  # the number of cases on each page that has any
        counted: int = 0  # differs from `last` after a release without `pages` has filed reports

    @part.kind("case", index=["player", "page"], undo="skip")
    class Case(Holder):
        PART: ClassVar[Reports]

        player: str
        page: int = 0
        number: int = 0
        count: int = 0
        reports: list[Report] = []
        said: list[str] = []

        def evidence(self) -> list[str]:
            """Return the distinct lines of all reports. Older cases store them only in `reports`."""
            quoted = (text for report in self.reports for text in report["said"])
            return list(dict.fromkeys([*self.said, *quoted]))

        def add_evidence(self, lines: list[str]) -> None:
            self.said = self.evidence()
            known = set(self.said)
            size = size_of(self.said)
            for text in dict.fromkeys(lines):
                if text not in known and size < MAX_CASE_EVIDENCE_BYTES:
                    self.said.append(text)
                    size += size_of([text])

        def mentioned_players(self) -> list[str]:
            reporters = [report["by"] for report in self.reports]
            return reporters if is_pseudonym(self.player) else [self.player, *reporters]

        def forget_player(self, ctx: Context, player: str) -> None:
            self.said = self.evidence()  # a reporter's erasure must not take the evidence with it
            others = [report for report in self.reports if report["by"] != player]
            self.count -= len(self.reports) - len(others)
            self.reports = others
            if player == self.player or self.count <= 0:
                self.PART._delete_case(ctx, self)

        def outlasts_erasure(self, player: str) -> bool:
            return player == self.player

        def pseudonymize_player(self, ctx: Context, player: str) -> None:
            self.player = pseudonym_of(player)
            self.said = []
            self.reports = [
                Report(by=report["by"], because=ERASED_REASON, at=report["at"], said=[])
                for report in self.reports
                if report["by"] != player
            ]
            self.PART._move_case(ctx, self, NO_PAGE)

        def restore_player(self, ctx: Context, player: str) -> None:
            if self.player != pseudonym_of(player):
                return
            if ctx.objects.where(type(self), player=player):  # a new report has overtaken this call
                self.PART._delete_case(ctx, self)
            else:
                self.player = player
                self.PART._move_to_top(ctx, self)

    def __init__(
        self, plugin: Plugin, name: str, mentions: Mentions, evidence: Evidence, *, role: str
    ) -> None:
        self._mentions = mentions
        self._evidence = evidence
        self._role = role
        super().__init__(plugin, name)
        mentions.track(self.Case)

    # --- filing ---

    def _queue(self, ctx: Context) -> Ref[Queue]:
        return ctx.objects.named(self.Queue, self.name)

    @part.method("report", rate_hz=0.2)
    def _report(self, ctx: Context, me: Object, name: LoginName, because: str = "") -> Reply[None]:
        reported = ctx.objects.user(name)
        because = clean_reason(because)
        self._evidence.ensure_activity(ctx, me).record_report(ctx.now)
        return ctx.call(
            reported, self._evidence.recent_lines, then=self._submit_report, player=name, because=because
        )

    @part.internal("submit-report")
    def _submit_report(
        self, ctx: Context, me: Object, result: Result, player: str, because: str
    ) -> Reply | Result:
        if not result.ok:
            return result
        report = Report(by=me.named, because=because, at=ctx.now, said=result["result"])
        is_frequent = len(self._evidence.ensure_activity(ctx, me).reported_at) > OCCASIONAL_REPORTS
        return ctx.call(
            self._queue(ctx), self._file_report, player=player, report=report, is_frequent=is_frequent
        )

    @part.internal("accuse")
    def _file_directly(self, ctx: Context, me: Object, by: str, because: str) -> None:
        """Complete a stored report that is addressed to the reported player."""
        report = Report(by=by, because=because, at=ctx.now, said=self._evidence.recent_lines(ctx, me))
        ctx.call(self._queue(ctx), self._file_report, player=me.named, report=report)

    @part.internal("file", create=True)
    def _file_report(
        self, ctx: Context, me: Queue, player: str, report: Report, is_frequent: bool = False
    ) -> None:
        self._count_pages(ctx, me)
        case = next(iter(ctx.objects.where(self.Case, player=player)), None)
        if case is None:
            self._make_room(ctx, me, MAX_CASES // 2 if is_frequent else MAX_CASES)
            case = ctx.objects.create(self.Case, near=me, player=player)
            self._mentions.register(ctx, case, player)
        case.add_evidence(report["said"])
        report["said"] = report["said"][-QUOTED_LINES:]
        for earlier in case.reports:
            if earlier["by"] == report["by"]:
                earlier["because"] = report["because"] or earlier["because"]
                earlier["at"] = report["at"]
                earlier["said"] = report["said"]
                return
        case.count += 1
        if len(case.reports) < MAX_REPORTS:
            case.reports.append(report)
            self._mentions.register(ctx, case, report["by"])
        self._move_to_top(ctx, case)

    def _load_queue(self, ctx: Context) -> Queue:
        """Return the queue object, from a handler in its partition."""
        queue = ctx.objects.get(self._queue(ctx), self.Queue)
        assert queue is not None
        self._count_pages(ctx, queue)
        return queue

    def _move_to_top(self, ctx: Context, case: Case) -> None:
        queue = self._load_queue(ctx)
        queue.last += 1
        queue.counted = queue.last
        case.number = queue.last
        self._move_case(ctx, case, case.number // PAGE_SIZE)

    def _move_case(self, ctx: Context, case: Case, page: int) -> None:
        queue = self._load_queue(ctx)
        previous_page = case.page
        case.page = page
        self._count_page(ctx, queue, previous_page)
        self._count_page(ctx, queue, page)

    def _make_room(self, ctx: Context, queue: Queue, capacity: int) -> None:
        """Delete stale cases if the queue holds `capacity` cases. Raises `Refused` if that frees no space."""
        if sum(queue.pages.values()) < capacity:
            return
        oldest_page = min(map(int, queue.pages))
        for case in ctx.objects.where(self.Case, page=oldest_page):
            if all(report["at"] < ctx.now - STALE_AFTER_S for report in case.reports):
                self._mentions.withdraw(ctx, case)
                ctx.objects.delete(case)
        cases_before = queue.pages[str(oldest_page)]
        cases_after = self._count_page(ctx, queue, oldest_page)
        if cases_after >= cases_before:
            ctx.log.warning(
                "a report was refused because the queue is full; review `cs-cluster user reports`"
            )
            raise Refused("full", "the moderators have too many open reports; try again later")

    def _count_pages(self, ctx: Context, queue: Queue) -> None:
        """Recount the pages if a release that does not maintain `pages` has filed reports."""
        if queue.counted != queue.last:
            pages = (case.page for case in ctx.objects.where(self.Case))
            queue.pages = dict(Counter(str(page) for page in pages if page != NO_PAGE))
            queue.counted = queue.last

    def _count_page(self, ctx: Context, queue: Queue, page: int) -> int:
        count = 0 if page == NO_PAGE else len(ctx.objects.where(self.Case, page=page))
        if count:
            queue.pages[str(page)] = count
        else:
            queue.pages.pop(str(page), None)
        return count

    # --- reviewing ---

    @part.method("dismiss", roles=lambda self: [self._role])
    def _dismiss_by_moderator(self, ctx: Context, me: Object, name: LoginName) -> Reply[DismissedCase]:
        if name == me.named:
            raise Refused("own_case", "another moderator or an operator must review the reports about you")
        return ctx.call(self._queue(ctx), self._dismiss, player=name)

    def close_case(self, ctx: Context, player: str) -> None:
        """Remove a player's case from the queue, if there is one."""
        ctx.call(self._queue(ctx), self._dismiss, player=player)

    @part.internal(DISMISS, create=True)
    def _dismiss(self, ctx: Context, me: Queue, player: str, based_on: int | None = None) -> bool:
        """Delete a player's case, and return whether there was one. `based_on`: its highest `count`."""
        names = (player, pseudonym_of(player))
        cases = [case for name in names for case in ctx.objects.where(self.Case, player=name)]
        for case in cases:
            if based_on is not None and case.count > based_on:
                raise Refused(StateChanged.code, f"the number of reports has just risen to {case.count}")
            self._delete_case(ctx, case)
        return bool(cases)

    def _delete_case(self, ctx: Context, case: Case) -> None:
        self._mentions.withdraw(ctx, case)
        ctx.objects.delete(case)
        if (queue := ctx.objects.get(self._queue(ctx), self.Queue)) is not None:
            self._count_page(ctx, queue, case.page)

    @part.method("reports", roles=lambda self: [self._role])
    def _list_for_moderator(
        self, ctx: Context, me: Object, after: int = 0, count: int = 50
    ) -> Reply[ReportedCases]:
        return ctx.call(self._queue(ctx), self._list_cases, after=after, count=count)

    @part.internal(LIST_REPORTS, create=True)
    def _list_cases(self, ctx: Context, me: Queue, after: int = 0, count: int = 50) -> ReportedCases:
        """Return a page of cases, newest first. `after` is the `next` of the previous reply."""
        self._count_pages(ctx, me)
        rows: list[ReportedCase] = []
        size = 0
        for case in self._cases_below(ctx, me, after or me.last + 1):
            if len(rows) >= min(max(1, count), PAGE_SIZE) or size > MAX_REPLY_BYTES:
                return {"reports": rows, "next": rows[-1]["number"]}
            row = ReportedCase(
                number=case.number,
                name=case.player,
                count=case.count,
                reports=case.reports,
                said=case.evidence(),
            )
            rows.append(row)
            size += size_of(rows[-1]["said"])
            size += sum(
                size_of([report["by"], report["because"], *report["said"]]) for report in case.reports
            )
        return {"reports": rows, "next": 0}

    def _cases_below(self, ctx: Context, queue: Queue, number: int) -> Iterator[Case]:
        """Yield the cases with lower numbers, newest first."""
        for page in sorted(map(int, queue.pages), reverse=True):
            if page * PAGE_SIZE < number:
                cases = [case for case in ctx.objects.where(self.Case, page=page) if case.number < number]
                yield from sorted(cases, key=lambda case: case.number, reverse=True)

    # --- export ---

    @part.hook("export-reports", "on_export")
    def _export_reports(self, ctx: Context, me: Object) -> dict[str, Any]:
        activity = self._evidence.activity(ctx, me.named)
        cases = self._mentions.holders_of(ctx, me.named, self.Case)
        export: dict[str, Any] = {}
        self._mentions.request_backfill(ctx)
        if self._evidence.predates_index(ctx, me):
            export["indexed"] = self._mentions.require_backfill(ctx)
        return {
            **export,
            "recent_lines": self._evidence.recent_lines(ctx, me),
            "reported_at": activity.reported_at if activity else [],
            # Always one call, so that not even the export's structure reveals a case about the player.
            "reports": ctx.call(self._queue(ctx), self._list_own_reports, player=me.named, cases=cases),
        }

    @part.internal("own-reports", create=True)
    def _list_own_reports(
        self, ctx: Context, me: Queue, player: str, cases: list[str]
    ) -> list[dict[str, Any]]:
        """Return the reports that a player has filed. The reported names are other players' data."""
        own_reports: list[Report] = []
        for oid in cases:
            case = ctx.objects.get(oid, self.Case)
            if case is not None:
                own_reports += [report for report in case.reports if report["by"] == player]
        return [{"because": report["because"], "at": report["at"]} for report in own_reports]
