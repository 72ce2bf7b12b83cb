"""`Rounds`: rooms that wait until the host starts or everybody is ready, and again after each round.

`ready` lists who is there, in the order in which they came. Everything is decided by it: who is host, and
whether all are ready. A member that has lost its connection stays on the list for a while, so that neither
the host nor the start changes because of a tunnel.
"""

# Without `from __future__ import annotations`, as in `leaderboard`.

from contextlib import suppress
from typing import Any, Final

from connserver import Context, Member, Refused, RoomObject, method, shared

AWAY_S: Final = 15.0
"""A member without a connection for this time is not waited for any more, and cannot stay host."""
HOOKS: Final = ("on_join", "on_start", "on_lost", "on_back", "on_leave")
"""Those of `Rounds`, which a subclass has to call, too."""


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

    Clients call these methods on the room; a game's UI can offer any subset of them:

    * `round.ready` (`ready`, true by default): sets the member's ready flag. The round starts when everyone
      is ready.
    * `round.start`: lets the host start the round. Refused with `not_host`, or with `too_few` if the room has
      fewer than the minimum number of `members`.
    * `round.remove` (`player`, a member key): lets the host kick a member, who cannot rejoin.

    During a round, all three are refused with `playing`. The host is the earliest member who is still
    present. If `wait_s` is a number, the first round can also start automatically.

    A subclass that overrides `on_join`, `on_start`, `on_lost`, `on_back` or `on_leave` must call the base
    implementation, as in `super().on_join(ctx, member)`.
    """

    host: str = shared("")
    """The member key of the host. Shared with all members."""
    playing: bool = shared(False)
    """Whether a round is in progress. Shared with all members."""
    ready: dict[str, bool] = shared({})
    """The ready flag of each member who is present, by member key. Shared with all members."""
    removed: list[str] = []  # noqa: RUF012  # copied for each object

    def __init_subclass__(cls, **more: Any) -> None:
        super().__init_subclass__(**more)
        for hook in HOOKS:
            code = getattr(vars(cls).get(hook), "__code__", None)
            if code is not None and hook not in code.co_names:
                arguments = "ctx" if hook == "on_start" else "ctx, member"
                raise TypeError(
                    f"{cls.__name__}.{hook} must call super().{hook}({arguments}), because of Rounds"
                )

    # --- for the game ---

    def begin_round(self, ctx: Context) -> None:
        """Called when a round starts. Override it to set up the round."""

    def end_round(self, ctx: Context) -> None:
        """End the round and clear the ready flags. Call it to let the members start a rematch."""
        self.playing = False
        self.ready = dict.fromkeys(self.ready, False)

    # --- for clients ---

    @method("round.ready")
    def be_ready(self, ctx: Context, member: Member, ready: bool = True) -> None:
        """Handle `round.ready`: set or clear the member's ready flag."""
        self._refuse_while_playing()
        self.ready[member.key] = ready
        self._begin_if_ready(ctx)

    @method("round.start")
    def start(self, ctx: Context, member: Member) -> None:
        """Handle `round.start`: let the host start without waiting for the ready check."""
        self._require_host(member)
        ctx.room().start()

    @method("round.remove")
    def remove(self, ctx: Context, member: Member, player: str) -> None:
        """Handle `round.remove`: let the host kick a member."""
        self._require_host(member)
        found = [one for one in ctx.room().members() if one.key == player]
        if not found:
            raise Refused("no_player", f"{player} is not here")
        self.removed.append(found[0].user)
        ctx.room().leave(found[0].user)

    def _refuse_while_playing(self) -> None:
        if self.playing:
            raise Refused("playing", "this is possible after the round")

    def _require_host(self, member: Member) -> None:
        self._refuse_while_playing()
        if member.key != self.host:
            raise Refused("not_host", "only the host can do that")

    # --- who is there ---

    def on_join(self, ctx: Context, member: Member) -> None:
        """Add the member to the ready check. The first member to join becomes the host."""
        if member.user in self.removed:
            raise Refused("removed", "the host has taken you out")
        self.ready.setdefault(member.key, False)
        self.host = self.host or member.key

    def on_start(self, ctx: Context) -> None:
        """Start a round: the host started it, everyone is ready, or `wait_s` has elapsed."""
        self.playing = True
        self.ready = dict.fromkeys(self.ready, False)
        self.begin_round(ctx)

    def on_lost(self, ctx: Context, member: Member) -> None:
        """Give the member 15 seconds to reconnect before dropping them from the ready check and as host."""
        ctx.timer("round.away").set(self._forget_lost, after_s=AWAY_S)

    def on_back(self, ctx: Context, member: Member) -> None:
        """Return a member who was dropped to the ready check, last in line to become host."""
        self.ready.setdefault(member.key, False)
        self.host = self.host or member.key

    def on_leave(self, ctx: Context, member: Member) -> None:
        """Choose a new host if necessary, and start the round if all remaining members are ready."""
        self._forget(ctx, [member.key])

    def _forget_lost(self, ctx: Context) -> None:
        """Nobody was lost in the last AWAY_S, so who is lost now has been for longer."""
        self._forget(ctx, [member.key for member in ctx.room().members() if not member.online])

    def _forget(self, ctx: Context, keys: list[str]) -> None:
        for key in keys:
            self.ready.pop(key, None)
        if self.host not in self.ready:
            self.host = next(iter(self.ready), "")
        if keys and not self.playing:
            self._begin_if_ready(ctx)

    def _begin_if_ready(self, ctx: Context) -> None:
        if self.ready and all(self.ready.values()):
            with suppress(Refused):  # too few are there
                ctx.room().start()
