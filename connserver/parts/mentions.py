"""Finds the objects that mention a player, so that an erasure reaches them without searching the cluster.

A *holder* is an object that stores other players' names or texts: a channel, a case, a friend list. When a
holder gains a player, it registers in that player's *mention index*, in the partition of the user object. If
the player no longer exists by then, the holder removes the player itself, so no order of registration and
erasure leaves anything behind. An entry can be stale, which costs one call that finds nothing.

A player could shed a block or a report by deleting the account and logging in again. Such *lasting* holders
therefore replace the name with a pseudonym for a year, and the index stays under that pseudonym to give them
the name back if it returns. Both changes pass through the eraser, so they reach a holder in order.

Stored holders can be unregistered. The *backfill* lets every holder register its
players. It runs once, when the index is first needed, and again after any step of this module has failed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Annotated, ClassVar, Final

from connserver import Bounds, ClientError, Context, Object, Plugin, Ref, Reply, Result
from connserver.limits import USER_NAME_CHARS
from connserver.parts import part
from connserver.parts.lost_timers import TimerOwner, restart_lost_timers
from connserver.parts.ordering import is_overtaken
from connserver.parts.part import Part
from connserver.protocol.ids import format_oid, named_id
from connserver.util.backoff import Backoff

MAX_HOLDERS: Final = 1000
"""The size of one player's index. If entries were dropped, an erasure sweeps all objects of their kinds."""
REGISTRATION_GRACE_S: Final = 1.0
"""The time allowed for the last registrations of a sweep to arrive."""
BACKFILL_BACKOFF: Final = Backoff(10.0, 86_400.0)
PSEUDONYM_RETENTION_S: Final = 365 * 86_400.0
"""The longest time for which anything about a player outlasts the erasure."""

LoginName = Annotated[str, Bounds(max_length=USER_NAME_CHARS)]


def pseudonym_of(player: str) -> str:
    """Return a hash of the login name. Its leading space keeps it from colliding with a real name."""
    return f" {format_oid(named_id('user', player))}"


def is_pseudonym(player: str) -> bool:
    """Whether this name is a result of `pseudonym_of`."""
    return player.startswith(" ")


class Holder(Object):
    """The base class of kinds whose objects mention players in other partitions.

    Mention indexes store the names of its subclasses, so do not rename them.
    """

    COPIES_PROFILES: ClassVar[bool] = False
    """Whether the object stores copies of its players' profiles, which a backfill then refreshes."""

    def mentioned_players(self) -> Iterable[str]:
        """Return the login names of the players that this object mentions."""
        raise NotImplementedError

    def forget_player(self, ctx: Context, player: str) -> None:
        """Remove the player's name and texts, if there are any."""
        raise NotImplementedError

    def outlasts_erasure(self, player: str) -> bool:
        """Whether this object is lasting for the player. If so, `forget_player` also gets pseudonyms."""
        return False

    def pseudonymize_player(self, ctx: Context, player: str) -> None:
        """Replace the name with `pseudonym_of(player)`, and remove all texts by or about the player."""
        raise NotImplementedError

    def restore_player(self, ctx: Context, player: str) -> None:
        """Replace the player's pseudonym with the name, if this object has it."""


class Mentions(Part):
    """The mention indexes of one part, which passes its `Holder` kinds to `track`.

    The part calls `register` whenever a holder gains a player.
    """

    @part.kind("mentions", index=["player"], undo="skip")
    class MentionIndex(Object):
        player: str
        holders: dict[str, str] = {}  # object ID: class name, oldest first
        lasting: list[str] = []  # the IDs of the holders that outlast an erasure
        incomplete: list[str] = []  # class names of dropped entries
        copied: list[str] = []  # [name, picture] as last copied to all holders; empty after a registration
        added_at: float = 0.0  # when a holder last registered

        def remove(self, holder: str) -> None:
            self.holders.pop(holder, None)
            self.lasting = [other for other in self.lasting if other != holder]

        def may_have_lasting(self) -> bool:
            """Whether any holder outlasts an erasure. One whose entry was dropped may."""
            return bool(self.lasting or self.incomplete)

        def add_lasting(self, other: Mentions.MentionIndex) -> None:
            """Take over the lasting holders of another index, including any that it has dropped."""
            self.holders.update({holder: other.holders[holder] for holder in other.lasting})
            self.lasting = sorted({*self.lasting, *other.lasting})
            self.incomplete = sorted({*self.incomplete, *other.incomplete})

    @part.kind("eraser", undo="skip")
    class Eraser(TimerOwner):
        """Makes the calls of erasures and receives their results, which a deleted user cannot."""

        has_backfilled: bool = False  # whether a backfill has ever begun
        backfill_sweeps: int = 0  # the number of sweeps that are still running
        backfilled_at: float = 0.0  # when a sweep last ended
        retries: int = 0  # the backfills that failures have caused; never reset
        is_retry_due: bool = False

    def __init__(self, plugin: Plugin, name: str) -> None:
        self._holder_kinds: dict[str, type[Holder]] = {}
        super().__init__(plugin, name)
        restart_lost_timers(plugin, name, self.Eraser, self._set_retry_timer)

    def track(self, *kinds: type[Holder]) -> None:
        """Include these kinds in backfills, and in erasures whose index is incomplete."""
        self._holder_kinds |= {kind.__name__: kind for kind in kinds}

    def index_of(self, ctx: Context, player: str) -> MentionIndex | None:
        """Return the mention index of a player in this partition, if there is one."""
        return next(iter(ctx.objects.where(self.MentionIndex, player=player)), None)

    def _ensure_index(self, ctx: Context, player: str) -> MentionIndex:
        index = self.index_of(ctx, player)
        if index is None:
            index = ctx.objects.create(self.MentionIndex, player=player)
        return index

    def has_lasting_holders(self, ctx: Context, player: str) -> bool:
        """Whether any object may keep the player's pseudonym after an erasure."""
        indexes = (self.index_of(ctx, name) for name in (player, pseudonym_of(player)))
        return any(index is not None and index.may_have_lasting() for index in indexes)

    def holders_of(self, ctx: Context, player: str, *kinds: type[Holder]) -> list[str]:
        """Return the IDs of the objects of these kinds that may mention a player of this partition."""
        index = self.index_of(ctx, player)
        if index is None:
            return []
        names = {kind.__name__ for kind in kinds}
        return [holder for holder, kind in index.holders.items() if kind in names]

    def _eraser(self, ctx: Context) -> Ref[Eraser]:
        return ctx.objects.named(self.Eraser, self.name)

    # --- registration ---

    def register(self, ctx: Context, holder: Holder, player: str) -> Reply:
        """Record that a holder in this partition mentions a player.

        The reply is `not_found` if there is no such player.
        """
        return ctx.call(
            ctx.objects.user(player),
            self._add_to_index,
            then=self._confirm_registration,
            holder=holder.ref,
            kind=type(holder).__name__,
            is_lasting=holder.outlasts_erasure(player),
            player=player,
        )

    @part.internal("add-mention")
    def _add_to_index(self, ctx: Context, me: Object, holder: str, kind: str, is_lasting: bool) -> None:
        index = self.index_of(ctx, me.named)
        if index is None:
            index = ctx.objects.create(self.MentionIndex, near=me, player=me.named)
            self.request_backfill(ctx)
        index.holders[holder] = kind
        index.copied = []
        index.added_at = ctx.now
        if is_lasting and holder not in index.lasting:
            index.lasting.append(holder)
        if len(index.holders) > MAX_HOLDERS:
            oldest, dropped_kind = next(iter(index.holders.items()))
            index.remove(oldest)
            index.incomplete = sorted({*index.incomplete, dropped_kind})

    @part.internal("confirm-mention")
    def _confirm_registration(
        self, ctx: Context, me: Object, result: Result, holder: str, player: str
    ) -> Result:
        if result.error == "not_found":
            if (current := ctx.objects.get(holder, Holder)) is not None:
                current.forget_player(ctx, player)
        elif not result.ok:
            self.report_failure(ctx)
            return Result()
        return result

    def withdraw(self, ctx: Context, holder: Holder) -> None:
        """Remove a holder that is being deleted from its players' indexes, so that they stay short."""
        for player in dict.fromkeys(holder.mentioned_players()):
            ctx.call(
                ctx.objects.user(player),
                self.remove_from_index,
                missing_ok=True,
                holder=holder.ref,
                sent_at=ctx.now,
            )

    @part.internal("remove-mention")
    def remove_from_index(self, ctx: Context, me: Object, holder: str, sent_at: float = 0.0) -> None:
        """Remove a holder from the index of the player `me`, unless it may have registered again since."""
        index = self.index_of(ctx, me.named)
        if index and not is_overtaken(ctx, sent_at, index.added_at):
            index.remove(holder)

    @part.internal("ignore-result")
    def _ignore(self, ctx: Context, me: Object, result: Result) -> None:
        """Only stored calls name this as their `then`."""

    # --- erasure ---

    @part.hook("erase-mentions", "on_delete")
    def _begin_erasure(self, ctx: Context, user: str, temporary: bool) -> None:
        index = self.index_of(ctx, user)
        if not temporary:
            holders = list(index.holders) if index else []
            incomplete = index.incomplete if index else []
            ctx.call(self._eraser(ctx), self._erase, player=user, holders=holders, incomplete=incomplete)
            if index is not None and index.may_have_lasting():
                remnant = self._ensure_index(ctx, pseudonym_of(user))
                remnant.add_lasting(index)
                ctx.timer("expiry", on=remnant).set(self._delete_index, after_s=PSEUDONYM_RETENTION_S)
        if index is not None:
            ctx.objects.delete(index)

    @part.internal("erase", create=True)
    def _erase(
        self, ctx: Context, me: Eraser, player: str, holders: list[str], incomplete: list[str]
    ) -> None:
        if not me.has_backfilled:
            self._backfill(ctx, me)
            # A client that logs in again recreates the user, and the backfill would then keep the old data.
            incomplete = list(self._holder_kinds)
        self._call_holders(ctx, self._forget, player, holders, incomplete)

    def _call_holders(
        self,
        ctx: Context,
        callback: Callable[..., None],
        player: str,
        holders: list[str],
        incomplete: list[str],
    ) -> None:
        for holder in holders:
            ctx.call(holder, callback, then=self._check_call, player=player)
        for name, kind in self._holder_kinds.items():
            if name in incomplete:
                ctx.each(kind, callback, then=self._check_sweep, player=player)

    @part.internal("forget")
    def _forget(self, ctx: Context, me: Holder, player: str) -> None:
        if not me.outlasts_erasure(player):
            me.forget_player(ctx, player)
            return
        me.pseudonymize_player(ctx, player)
        pseudonym = pseudonym_of(player)
        ctx.timer(f"expiry-{pseudonym.strip()}").set(
            self._forget_pseudonym, after_s=PSEUDONYM_RETENTION_S, pseudonym=pseudonym
        )

    @part.internal("forget-pseudonym")
    def _forget_pseudonym(self, ctx: Context, me: Holder, pseudonym: str) -> None:
        me.forget_player(ctx, pseudonym)

    @part.internal("delete-index")
    def _delete_index(self, ctx: Context, me: MentionIndex) -> None:
        ctx.objects.delete(me)

    # --- an erased login name returns ---

    @part.hook("restore-mentions", "on_join", "on_http")
    def _begin_restoring(self, ctx: Context, me: Object) -> None:
        remnant = self.index_of(ctx, pseudonym_of(me.named))
        if remnant is None:
            return
        # If the holders registered again instead, a second erasure could come first, and they would forget.
        self._ensure_index(ctx, me.named).add_lasting(remnant)
        holders = remnant.lasting
        incomplete = remnant.incomplete
        ctx.call(
            self._eraser(ctx), self._restore_all, player=me.named, holders=holders, incomplete=incomplete
        )
        ctx.objects.delete(remnant)

    @part.internal("restore-all", create=True)
    def _restore_all(
        self, ctx: Context, me: Eraser, player: str, holders: list[str], incomplete: list[str]
    ) -> None:
        self._call_holders(ctx, self._restore, player, holders, incomplete)

    @part.internal("restore")
    def _restore(self, ctx: Context, me: Holder, player: str) -> None:
        me.restore_player(ctx, player)

    # --- backfill ---

    def request_backfill(self, ctx: Context) -> None:
        """Start the backfill, unless it has already run."""
        ctx.call(self._eraser(ctx), self._backfill_once)

    def report_failure(self, ctx: Context) -> None:
        """Schedule another backfill, because a call to an index or a holder has failed."""
        ctx.call(self._eraser(ctx), self._schedule_retry)

    def require_backfill(self, ctx: Context) -> Reply:
        """Return a reply that fails with `overloaded` if this handler has read an incomplete index."""
        return ctx.call(self._eraser(ctx), self._require_backfill, since=ctx.now)

    @part.internal("backfill-once", create=True)
    def _backfill_once(self, ctx: Context, me: Eraser) -> None:
        if not me.has_backfilled:
            self._backfill(ctx, me)

    @part.internal("backfill")
    def _backfill(self, ctx: Context, me: Eraser) -> None:
        me.has_backfilled = True
        me.is_retry_due = False
        for kind in self._holder_kinds.values():
            me.backfill_sweeps += 1
            ctx.each(kind, self._register_all, then=self._end_backfill_sweep)

    @part.internal("end-backfill-sweep")
    def _end_backfill_sweep(self, ctx: Context, me: Eraser, result: Result) -> None:
        me.backfill_sweeps -= 1
        me.backfilled_at = ctx.now
        self._check_sweep(ctx, me, result)

    @part.internal("require-backfill", create=True)
    def _require_backfill(self, ctx: Context, me: Eraser, since: float) -> bool:
        """Refuse an export that has read a player's index at the time `since`, before it was complete."""
        has_finished = me.has_backfilled and not me.backfill_sweeps
        was_read_too_early = since < me.backfilled_at + REGISTRATION_GRACE_S
        if not has_finished or was_read_too_early:
            reason = "data from before the server's upgrade is being indexed: try again in a few seconds"
            raise ClientError("overloaded", reason, retry_after_ms=2000)
        return True

    @part.internal("register-mentions")
    def _register_all(self, ctx: Context, me: Holder) -> None:
        players = dict.fromkeys(me.mentioned_players())
        for player in players:
            self.register(ctx, me, player)
        if me.COPIES_PROFILES:  # while the holder was not registered, it may have missed a new name
            for player in players:
                ctx.update_profile(ctx.objects.user(player))

    @part.internal("check-call")
    def _check_call(self, ctx: Context, me: Eraser, result: Result) -> None:
        if not result.ok and result.error != "not_found":
            self._schedule_retry(ctx, me)

    @part.internal("check-sweep")
    def _check_sweep(self, ctx: Context, me: Eraser, result: Result) -> None:
        if not result.ok or result["failed"]:
            self._schedule_retry(ctx, me)

    @part.internal("schedule-retry", create=True)
    def _schedule_retry(self, ctx: Context, me: Eraser) -> None:
        if not me.is_retry_due:
            me.retries += 1
            me.is_retry_due = True
            self._set_retry_timer(ctx, me)

    def _set_retry_timer(self, ctx: Context, eraser: Eraser) -> None:
        eraser.timer_level = int(ctx.level)
        if eraser.is_retry_due:
            ctx.timer("backfill").set(self._backfill, after_s=BACKFILL_BACKOFF.delay(eraser.retries))
