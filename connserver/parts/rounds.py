"""`Rounds`: rooms that wait until the host starts a round or everyone is ready.

`ready` lists the members who are present, in the order in which they joined. It decides who is the host and
whether everyone is ready; bots count for neither. A disconnected member stays on it for a while, so that a
short outage has no effect.
"""

from contextlib import suppress
from typing import Annotated, ClassVar, Final

from connserver import Bounds, Context, Member, Refused, Reply, RoomObject, method, shared
from connserver.cluster.feature_levels import FeatureLevel
from connserver.limits import KEY_CHARS

AWAY_TIMEOUT_S: Final = 15.0
"""A member who is disconnected for this long is no longer waited for, and cannot stay the host."""
MAX_REMOVED: Final = 1000
"""The number of kicked members that a room remembers."""


class Rounds(RoomObject):
    """A base class for rooms with a host, a ready check and rematches.

    Example:

        plugin = Plugin("game", "1.0")

        @plugin.room("duel", members=(1, 4), wait_s=None, late=False)
        class Duel(Rounds):
            points: dict[str, int] = shared({})

            def begin_round(self, ctx: Context) -> None:
                self.points = dict.fromkeys(self.ready, 0)
                ctx.timer("end").set(self.end_round, after_s=3)

    Clients call the `round.…` methods on the room. A game's UI can offer any subset of them.

    During a round, calls that do not concern spectators are refused with `playing`. The host is the earliest
    player who is still present. If `wait_s` is a number, the first round can also start automatically. If
    `begin_round` [refuses](rooms.md#rounds), the host is told why.

    A subclass that overrides `on_join`, `on_start`, `on_lost`, `on_back` or `on_leave` must call the base
    implementation.
    """

    host: str = shared("")
    """The member key of the host."""
    playing: bool = shared(False)
    """Whether a round is in progress."""
    ready: dict[str, bool] = shared({})
    """The ready flag of each member who is present, by member key."""
    removed: list[str] = []  # copied for each object
    _BARRED_FIELD: ClassVar[str] = "removed"

    # --- for the game ---

    def begin_round(self, ctx: Context) -> None:
        """Called when a round starts. Override it to set up the round, or raise `Refused` to prevent it."""

    def end_round(self, ctx: Context) -> None:
        """End the round and clear the ready flags. Call it to allow a rematch."""
        self.playing = False
        self.ready = dict.fromkeys(self.ready, False)
        if ctx.level >= FeatureLevel.SAFE_RULES:
            ctx.room(self.named)._change_access("reopen")

    # --- for clients ---

    @method("round.ready")
    def be_ready(self, ctx: Context, member: Member, ready: bool = True) -> None:
        """Handle `round.ready`: set the member's ready flag. The round starts when everyone is ready."""
        self._refuse_while_playing()
        self.ready[member.key] = ready
        self._drop_former_members(ctx)
        try:
            _begin_or_refuse(self, ctx)
        except Refused as refusal:
            # Too few members can wait for another one, but nothing repeats the start after a drain.
            if refusal.code == "draining":
                raise

    @method("round.start")
    def start(self, ctx: Context, member: Member) -> Reply[None] | None:
        """Handle `round.start`: let the host start without waiting for the ready check.

        It refuses with `not_host`, or with `too_few` below the minimum number of `members`.
        """
        self._require_host(ctx, member)
        reply = ctx.room()._start()
        return reply if ctx.level >= FeatureLevel.SAFE_RULES else None  # an older primary would not answer

    @method("round.remove")
    def remove(
        self, ctx: Context, member: Member, player: Annotated[str, Bounds(max_length=KEY_CHARS)]
    ) -> None:
        """Handle `round.remove`: let the host kick a member or spectator by key. They cannot return."""
        room = ctx.room()
        users = {other.key: other.user for other in room.spectators() if not room.member(other.user)}
        self._require_host(ctx, member, during_round=player in users)
        users |= {other.key: other.user for other in room.members()}
        if player not in users:
            raise Refused("no_player", f"{player} is not in this room")
        self.removed = [*self.removed, users[player]][-MAX_REMOVED:]
        room.leave(users[player])

    @method("round.spectators")
    def list_spectators(self, ctx: Context, member: Member) -> list[str]:
        """Handle `round.spectators`: give the host the keys of the spectators."""
        self._require_host(ctx, member, during_round=True)
        return [spectator.key for spectator in ctx.room().spectators()]

    def _refuse_while_playing(self) -> None:
        if self.playing:
            raise Refused("playing", "this is not possible during a round")

    def _require_host(self, ctx: Context, member: Member, *, during_round: bool = False) -> None:
        if not during_round:
            self._refuse_while_playing()
        self._drop_former_members(ctx)
        if member.key != self.host:
            raise Refused("not_host", "only the host can do that")

    # --- presence ---

    def on_join(self, ctx: Context, member: Member) -> None:
        """Add the member to the ready check. The first player to join becomes the host."""
        self.ready.setdefault(member.key, False)
        if not member.is_bot:
            self.host = self.host or member.key
        elif not self.playing:  # the others may be ready, and the bot is not a member yet
            ctx.timer("round.bot").set(self._begin_if_ready, after_s=0)

    def on_start(self, ctx: Context) -> None:
        """Start a round: the host started it, everyone is ready, or `wait_s` has elapsed."""
        self.playing = True
        self.ready = dict.fromkeys(self.ready, False)
        self.begin_round(ctx)

    def _on_start_refused(self, ctx: Context, refusal: dict[str, str]) -> None:
        for member in ctx.room().members():
            if member.key == self.host:
                ctx.tell(member.user, "round.refused", room=self.named, refusal=refusal)

    def on_lost(self, ctx: Context, member: Member) -> None:
        """Give the member 15 seconds to reconnect before dropping them from the ready check and as host."""
        ctx.timer(_away_timer(member)).set(self._forget_lost, after_s=AWAY_TIMEOUT_S, user=member.user)

    def on_back(self, ctx: Context, member: Member) -> None:
        """Return a member who was dropped to the ready check, and start the round if everyone is ready."""
        ctx.timer(_away_timer(member)).cancel()
        self.ready.setdefault(member.key, False)
        self.host = self.host or member.key
        self._begin_if_ready(ctx)

    def on_leave(self, ctx: Context, member: Member) -> None:
        """Choose a new host if necessary, and start the round if all remaining members are ready."""
        ctx.timer(_away_timer(member)).cancel()
        self._drop(ctx, [member.key])
        self._begin_if_ready(ctx)

    def _forget_lost(self, ctx: Context, user: str = "") -> None:
        """Stop waiting for a disconnected member. A stored timer can lack `user`, meaning all."""
        members = ctx.room().members()
        lost = [member.key for member in members if not member.online and user in ("", member.user)]
        self._drop(ctx, lost)
        self._begin_if_ready(ctx)

    def _drop_former_members(self, ctx: Context) -> None:
        """Drop members who are still listed because a subclass's `on_leave` failed and was rolled back."""
        present = {member.key for member in ctx.room().members()}
        self._drop(ctx, [key for key in self.ready if key not in present])

    def _drop(self, ctx: Context, keys: list[str]) -> None:
        for key in keys:
            self.ready.pop(key, None)
        players = _players(self, ctx)
        if self.host not in players:
            self.host = next(iter(players), "")

    def _begin_if_ready(self, ctx: Context) -> None:
        with suppress(Refused):  # too few members are connected, or the kind is draining
            _begin_or_refuse(self, ctx)


def _players(room: Rounds, ctx: Context) -> dict[str, bool]:
    """Return the ready flags without those of bots, which can neither get ready nor act as the host."""
    bots = {member.key for member in ctx.room().members() if member.is_bot}
    return {key: is_ready for key, is_ready in room.ready.items() if key not in bots}


def _begin_or_refuse(room: Rounds, ctx: Context) -> None:
    if not room.playing and (players := _players(room, ctx)) and all(players.values()):
        ctx.room().start()
        # `on_start` is a separate transaction. If it fails, the members can get ready again.
        room.ready = dict.fromkeys(room.ready, False)


def _away_timer(member: Member) -> str:
    return f"round.away.{member.user}"
