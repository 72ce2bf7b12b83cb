"""The `Moderation` part, and the waiting time for new players."""

from __future__ import annotations

from math import ceil
from typing import Any, Final

from connserver import Context, Member, Object, Plugin, Refused, Reply
from connserver.parts import part
from connserver.parts.mentions import Mentions, is_pseudonym
from connserver.parts.moderation.evidence import Evidence
from connserver.parts.moderation.penalties import BY_GAME, Penalties, PenaltyName
from connserver.parts.moderation.reports import Reports
from connserver.parts.part import Part

MAX_LINE_CHARS: Final = 2000


class Moderation(Part):
    """Temporary or permanent mutes and bans, and player reports.

    Example:

        plugin = Plugin("game", "1.0")
        moderation = Moderation(plugin, "moderation")

        @plugin.method("market.shout")
        def shout(ctx: Context, me: Object, text: str) -> None:
            moderation.check_speech(ctx, me, text)  # refuses players who are muted
            ctx.room("market").send(text=text)

    `Chat` includes all of this and adds channels. Players are identified by login name. Clients can call:

    * `moderation.report` (`name`, `because`): reports a player. Available to everyone, 30 times a day.
    * `moderation.mute` and `moderation.ban` (`name`, `minutes`, `because`): for moderators, the users with
      the given `role`. Omit `minutes` for a permanent penalty, or pass 0 to lift one. Moderators cannot
      penalise each other. A penalty that would shorten an active one is refused with the code `shortens`.
    * `moderation.reports` (`after`, `count`): for moderators. Returns the reported players as `reports`, most
      recent first, and the cursor `next` for the following page.
    * `moderation.dismiss` (`name`): for moderators. Removes a player from that list, as a mute or ban also
      does.

    Operators have [commands](../chat.md#mutes-bans-and-reports) for these. The penalised player receives the
    event `moderation.penalty` (`penalty`, `until`, `because`). A banned player's logins are rejected with
    `unauthorized` and the code `banned`.

    See [what penalties stop](chat.md#penalties-and-blocks), and
    [what outlasts an erasure](chat.md#deleted-players).

    `newcomers_wait_s` keeps players from posting for that long after their first login, which makes ban
    evasion with a new guest account less useful. Their messages are refused with the code `new` and
    `retry_after_ms`.

    The stored kinds are `NAME-conduct`, `NAME-tombstone`, `NAME-activity`, `NAME-desk`, `NAME-case`,
    `NAME-mentions` and `NAME-eraser`.
    """

    def __init__(
        self, plugin: Plugin, name: str, *, role: str = "moderator", newcomers_wait_s: float = 0.0
    ) -> None:
        self._role = role
        self._newcomers_wait_s = newcomers_wait_s
        self._mentions = Mentions(plugin, name)
        self._penalties = Penalties(plugin, name, self._mentions, role=role, close_case=self._close_case)
        self._evidence = Evidence(plugin, name, self._penalties)
        self._reports = Reports(plugin, name, self._mentions, self._evidence, role=role)
        super().__init__(plugin, name)

    def mute(self, ctx: Context, player: Any, *, for_s: float | None = None, because: str = "") -> Reply:
        """Mute a player for `for_s` seconds. None is permanent, and 0 lifts the mute.

        `player` is a user object or a reference to one, such as `ctx.objects.user(name)`. Imposing a penalty
        this way neither shortens an active one nor dismisses reports.
        """
        return self._penalize(ctx, player, "mute", for_s, because)

    def ban(self, ctx: Context, player: Any, *, for_s: float | None = None, because: str = "") -> Reply:
        """End a player's sessions and reject their logins. The arguments are as in `Moderation.mute`."""
        return self._penalize(ctx, player, "ban", for_s, because)

    def _penalize(
        self, ctx: Context, player: Any, penalty: PenaltyName, for_s: float | None, because: str
    ) -> Reply:
        return ctx.call(
            player,
            self._penalties.set_penalty,
            penalty=penalty,
            for_s=for_s,
            because=because,
            by=BY_GAME,
            sent_at=ctx.now,
        )

    def check_speech(self, ctx: Context, me: Any, text: str) -> None:
        """Raise `Refused` with the code `muted`, `new` or `too_fast` if the player `me` may not post now.

        Otherwise, record the text as evidence in case the player is reported.
        """
        ctx.refuse_borrowed(me, "Moderation.check_speech")
        ctx.check("speech", me)
        self._reject_newcomer(ctx, me)
        self._evidence.record_speech(ctx, me, text[:MAX_LINE_CHARS])

    def record_speech(self, ctx: Context, player: Any, text: str) -> None:
        """Record a text as evidence, from a room or any other partition. `player` is a `Member` or a user.

        This refuses nobody, so declare the method with `guard="speech"`. That stops players who are muted, or
        who write too much.
        """
        user = player.user if isinstance(player, Member) else player
        ctx.call(user, self._evidence.record_posted, text=text[:MAX_LINE_CHARS], missing_ok=True)

    def _close_case(self, ctx: Context, player: str) -> None:
        """Forward to the reports, which cannot be passed to the penalties because they are created later."""
        self._reports.close_case(ctx, player)

    # --- the waiting time for new players ---

    @part.hook("begin", "on_join", "on_http")
    def _start_waiting_time(self, ctx: Context, me: Object) -> None:
        conduct = self._penalties.conduct(ctx, me.named)
        if conduct is not None:
            is_newcomer = is_pseudonym(conduct.player)  # an erased player has returned
        elif self._newcomers_wait_s:
            # A player who has spoken but has no conduct joined before `newcomers_wait_s` was set.
            is_newcomer = not self._evidence.has_spoken(ctx, me.named)
        else:
            is_newcomer = False
        if is_newcomer:
            conduct = self._penalties.ensure_conduct(ctx, me)
            conduct.waits_since = ctx.now
            conduct.speaks_at = ctx.now + self._newcomers_wait_s

    def _reject_newcomer(self, ctx: Context, me: Object) -> None:
        if not self._newcomers_wait_s:
            return
        conduct = self._penalties.conduct(ctx, me.named)
        if conduct is not None and not is_pseudonym(conduct.player):
            speaks_at = conduct.speaks_at
            if conduct.waits_since:  # a reload may have shortened the waiting time
                speaks_at = min(speaks_at, conduct.waits_since + self._newcomers_wait_s)
            remaining_s = speaks_at - ctx.now
        elif ctx.session or self._evidence.has_spoken(ctx, me.named):  # the session is older than the option
            return
        else:  # the player's first contact is this HTTP request
            remaining_s = self._newcomers_wait_s
        if remaining_s > 0:
            reason = f"new players can speak in {ceil(remaining_s / 60)} min"
            raise Refused("new", reason, retry_after_ms=ceil(1000 * remaining_s))
