"""`Moderation`: mutes, bans and reports, for games with any chat.

What moderators know of a player is its *conduct*, an object beside the user object: so each login and each
message is checked in the partition of the player, without asking another one. Reports are collected at one
*desk*, with a *case* for each player who was reported. It keeps a limited number of them, in the order of
their last reports.
"""

# Without `from __future__ import annotations`, as in `leaderboard`.

from collections.abc import Callable
from math import ceil
from typing import Any, Final, Literal, TypedDict

from connserver import Context, Object, Plugin, Refused, Reply
from connserver.names import CONDUCT, DISMISS, JUDGE, LIST_REPORTS
from connserver.parts.naming import called

SAID: Final = 5
"""So many of the last texts of a player are kept, as evidence for reports."""
REPORTS: Final = 5
"""So many of the last reports about one player are kept; `count` has the number of all."""
TEXT_CHARS: Final = 500
"""Length of a text in a report, and of a reason."""
PAGE: Final = 100
PAGES: Final = 100
"""The desk keeps the cases of the last PAGE * PAGES reports."""
LONGEST_S: Final = 100 * 366 * 86_400.0

PenaltyName = Literal["mute", "ban"]


class Penalty(TypedDict):
    """`until`: Unix seconds, None for ever. `by`: the login name of a moderator, or "operator"."""

    until: float | None
    because: str
    by: str


class Report(TypedDict):
    """What a player has reported. `said`: the last texts of the other one at that time."""

    by: str
    because: str
    at: float
    said: list[str]


class Moderation:
    """Temporary or permanent mutes and bans, and player reports.

    Example:

        plugin = Plugin("game", "1.0")
        moderation = Moderation(plugin, "moderation")

        @plugin.method("market.shout")
        def shout(ctx: Context, me: Object, text: str) -> None:
            moderation.check_speech(ctx, me, text)  # refuses players who are muted
            ctx.room("market").send(text=text)

    `Chat` includes all of this and adds channels. Players are identified by login name. Clients can call:

    * `moderation.report` (`name`, `because`): reports a player. Available to everyone.
    * `moderation.mute` and `moderation.ban` (`name`, `minutes`, `because`): for moderators, the users with
      the given `role`. Omit `minutes` for a permanent penalty, or pass 0 to lift one. Moderators cannot
      penalise each other.
    * `moderation.reports` (`after`, `count`): for moderators. Returns the reported players as `reports`, most
      recent first, and the cursor `next` for the following page.
    * `moderation.dismiss` (`name`): for moderators. Removes a player from that list, as a mute or ban also
      does.

    Operators can do the same with `cs-cluster user mute`, `ban` and `reports`. The penalised player receives
    the event `moderation.penalty` (`penalty`, `until`, `because`). A ban ends all of the player's sessions,
    and further logins are rejected with `unauthorized`, the code `banned`, the reason, and the remaining time
    in `retry_after_ms`.

    `newcomers_wait_s` keeps players from posting for that long after their first login, which makes ban
    evasion with a new guest account less useful. Their messages are refused with the code `new` and
    `retry_after_ms`.

    The stored kinds are `NAME-conduct`, `NAME-desk` and `NAME-case`.
    """

    def __init__(
        self, plugin: Plugin, name: str, *, role: str = "moderator", newcomers_wait_s: float = 0.0
    ) -> None:
        @plugin.kind(f"{name}-{CONDUCT}", index=["player"])
        class Conduct(Object):
            player: str
            mute: Penalty | None = None
            ban: Penalty | None = None
            said: list[str] = []  # noqa: RUF012  # copied for each object
            speaks_at: float = 0.0  # not before

        @plugin.kind(f"{name}-desk")
        class Desk(Object):
            last: int = 0  # the number of the last report

        @plugin.kind(f"{name}-case", index=["player", "page"])
        class Case(Object):
            player: str
            page: int = 0  # of the list; each has PAGE numbers
            number: int = 0  # of the last report
            count: int = 0
            reports: list[Report] = []  # noqa: RUF012

        def conduct_of(ctx: Context, player: str) -> Conduct | None:
            found = ctx.objects.where(Conduct, player=player)
            return found[0] if found else None

        def make_conduct(ctx: Context, me: Object) -> Conduct:
            return conduct_of(ctx, me.named) or ctx.objects.create(
                Conduct, near=me, player=me.named, speaks_at=ctx.now + newcomers_wait_s
            )

        if newcomers_wait_s:

            @plugin.on_join
            @called(f"{name}.begin")
            def begin(ctx: Context, me: Object) -> None:
                make_conduct(ctx, me)

        def refuse(ctx: Context, player: str, penalty: PenaltyName, code: str) -> None:
            """Refused if the player has this penalty now."""
            conduct = conduct_of(ctx, player)
            found: Penalty | None = getattr(conduct, penalty, None)
            if found is not None and _is_in_force(found, ctx.now):
                until = found["until"]
                left_ms = None if until is None else ceil(1000 * (until - ctx.now))
                raise Refused(code, found["because"] or f"you are {code}", retry_after_ms=left_ms)

        # --- penalties ---

        @plugin.admit
        @called(f"{name}.admit")
        def admit(ctx: Context, user: str) -> None:
            refuse(ctx, user, "ban", "banned")

        @plugin.internal
        @called(f"{name}.{JUDGE}")
        def judge(
            ctx: Context,
            me: Object,
            penalty: PenaltyName,
            for_s: float | None,
            because: str = "",
            by: str = "operator",
            spare: str = "",
        ) -> dict[str, Any]:
            """Runs at the player. `for_s`: None for ever, 0 ends it. `spare`: not users with this role.

            Returns the penalty, and whether the player `had` one.
            """
            if spare and spare in ctx.roles_of(me):
                raise Refused("is_moderator", f"{me.named} is a {spare}, too: ask an operator")
            conduct = make_conduct(ctx, me)
            former: Penalty | None = getattr(conduct, penalty)
            ends = for_s is not None and not for_s > 0
            until = None if for_s is None else ctx.now if ends else ctx.now + min(for_s, LONGEST_S)
            given = Penalty(until=until, because=because[:TEXT_CHARS], by=by)
            setattr(conduct, penalty, None if ends else given)
            ctx.tell(me, f"{name}.penalty", penalty=penalty, until=until, because=given["because"])
            if not ends:
                ctx.call(desk(ctx), dismiss, player=me.named)
                if penalty == "ban":
                    ctx.kick(me)
            had = former is not None and _is_in_force(former, ctx.now)
            return {"user": me.named, "penalty": penalty, **given, "had": had}

        def for_moderators(penalty: PenaltyName) -> None:
            @plugin.method(f"{name}.{penalty}", roles=[role])
            def punish(
                ctx: Context, me: Object, name: str, minutes: float | None = None, because: str = ""
            ) -> Reply:
                for_s = None if minutes is None else 60 * minutes
                return give(ctx, ctx.objects.user(name), penalty, for_s, because, by=me.named, spare=role)

        for_moderators("mute")
        for_moderators("ban")

        def give(
            ctx: Context, player: Any, penalty: PenaltyName, for_s: float | None, because: str, **more: str
        ) -> Reply:
            return ctx.call(player, judge, penalty=penalty, for_s=for_s, because=because, **more)

        def check_speech(ctx: Context, me: Object, text: str) -> None:
            refuse(ctx, me.named, "mute", "muted")
            conduct = make_conduct(ctx, me)
            if newcomers_wait_s and ctx.now < conduct.speaks_at:
                left_s = conduct.speaks_at - ctx.now
                reason = f"new players can speak in {ceil(left_s / 60)} min"
                raise Refused("new", reason, retry_after_ms=ceil(1000 * left_s))
            conduct.said = [*conduct.said, text[:TEXT_CHARS]][-SAID:]

        @plugin.on_delete
        @called(f"{name}.clean")
        def clean(ctx: Context, user: str) -> None:
            for one in ctx.objects.where(Conduct, player=user):
                ctx.objects.delete(one)

        # --- reports ---

        def desk(ctx: Context) -> Any:
            return ctx.objects.named(Desk, name)

        @plugin.method(f"{name}.report", rate_hz=0.2)
        def report(ctx: Context, me: Object, name: str, because: str = "") -> Reply:
            because = because[:TEXT_CHARS]
            return ctx.call(ctx.objects.user(name), accuse, by=me.named, because=because)

        @plugin.internal
        @called(f"{name}.accuse")
        def accuse(ctx: Context, me: Object, by: str, because: str) -> None:
            """Runs at the player who was reported, so that there is a case only for those who exist."""
            conduct = conduct_of(ctx, me.named)
            said = conduct.said if conduct is not None else []
            told = Report(by=by, because=because, at=ctx.now, said=said)
            ctx.call(desk(ctx), file, player=me.named, report=told)

        @plugin.internal(create=True)
        @called(f"{name}.file")
        def file(ctx: Context, me: Desk, player: str, report: Report) -> None:
            found = ctx.objects.where(Case, player=player)
            case = found[0] if found else ctx.objects.create(Case, near=me, player=player)
            others = [one for one in case.reports if one["by"] != report["by"]]
            if len(others) == len(case.reports):
                case.count += 1
            case.reports = [*others, report][-REPORTS:]
            me.last = case.number = me.last + 1
            case.page = me.last // PAGE
            for old in ctx.objects.where(Case, page=case.page - PAGES):
                ctx.objects.delete(old)

        @plugin.internal(create=True)
        @called(f"{name}.{DISMISS}")
        def dismiss(ctx: Context, me: Desk, player: str) -> bool:
            """Returns whether the player was on the list."""
            found = ctx.objects.where(Case, player=player)
            for case in found:
                ctx.objects.delete(case)
            return bool(found)

        @plugin.internal(create=True)
        @called(f"{name}.{LIST_REPORTS}")
        def list_reports(ctx: Context, me: Desk, after: int = 0, count: int = 50) -> dict[str, Any]:
            """`after`: the `next` of the page before."""
            rows: list[dict[str, Any]] = []
            newest, count = (after or me.last + 1) - 1, min(max(1, count), PAGE)
            page, oldest = newest // PAGE, max(0, me.last // PAGE - PAGES + 1)
            while page >= oldest and len(rows) <= count:
                cases = [one for one in ctx.objects.where(Case, page=page) if one.number <= newest]
                for one in sorted(cases, key=lambda case: case.number, reverse=True):
                    rows.append(
                        {"number": one.number, "name": one.player, "count": one.count, "reports": one.reports}
                    )
                page -= 1
            following = rows[count - 1]["number"] if len(rows) > count else 0
            return {"reports": rows[:count], "next": following}

        @plugin.method(f"{name}.reports", roles=[role])
        def reports(ctx: Context, me: Object, after: int = 0, count: int = 50) -> Reply:
            return ctx.call(desk(ctx), list_reports, after=after, count=count)

        @plugin.method(f"{name}.dismiss", roles=[role])
        def take_off(ctx: Context, me: Object, name: str) -> Reply:
            return ctx.call(desk(ctx), dismiss, player=name)

        self._give: Callable[..., Reply] = give
        self._check_speech = check_speech

    def mute(self, ctx: Context, player: Any, *, for_s: float | None = None, because: str = "") -> Reply:
        """Mute a player for `for_s` seconds. None is permanent, and 0 lifts the mute.

        `player` is a user object or a reference to one, such as `ctx.objects.user(name)`.
        """
        return self._give(ctx, player, "mute", for_s, because, by="game")

    def ban(self, ctx: Context, player: Any, *, for_s: float | None = None, because: str = "") -> Reply:
        """End a player's sessions and reject logins for `for_s` seconds.

        None is permanent, and 0 lifts the ban.
        """
        return self._give(ctx, player, "ban", for_s, because, by="game")

    def check_speech(self, ctx: Context, me: Any, text: str) -> None:
        """Raise `Refused` with the code `muted` or `new` if the player `me` may not post now.

        Otherwise, record the text as evidence in case the player is reported.
        """
        self._check_speech(ctx, me, text)


def _is_in_force(penalty: Penalty, now: float) -> bool:
    return penalty["until"] is None or now < penalty["until"]
