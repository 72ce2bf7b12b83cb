"""One run of the rules game: how its objects are created, deleted and observed."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from connserver import ClientError
from connserver.errors import NotFound
from connserver.protocol.ids import format_oid, named_id
from connserver.testing import TestWorld
from tests.support.operator import operator
from tests.unit.partition.kernel import rules_game as game

STEP_S = 0.25
KINDS = {"room": game.Hall, "avatar": game.Hero, "wolf": game.Wolf}
NAMED = {
    "user": ("user", game.PLAYER),
    "bot": ("user", game.BOT),
    "box": ("box", game.BOX_NAME),
    "state": (game.STATE_KIND, game.LAND),
}


class Scene:
    """A world in which a handler runs on `target`: a key of `NAMED` or `KINDS`."""

    def __init__(self, groups: int, target: str) -> None:
        vars(game.script).update(vars(game.Script()))
        self.world, self.target = TestWorld([game.plugin], groups, open_rooms=True), target
        self.admin = operator(self.world)
        self.cluster = self.world._cluster
        self.answers: list[str] = []
        self._paused: list[Callable[[], None]] = []
        self.create("ledger", game.LEDGER_NAME)
        self.create("pot", game.POT_NAME)

    def create(self, kind: str, name: str) -> str:
        oid = format_oid(named_id(kind, name))
        self.admin.answer("worker.call", self._request(oid, f"create_{kind}") | {"name": name})
        return oid

    def _request(self, oid: str, method: str) -> dict[str, Any]:
        return {"oid": oid, "method": f"game.{method}", "fields": {}}

    def create_target(self) -> None:
        if self.target not in ("box", "state"):
            self.player = self.world.login(game.PLAYER)
        if self.target == "box":
            self.create("box", game.BOX_NAME)
        elif self.target == "room":
            self.player.join(game.HALL)
        elif self.target == "bot":
            self.player.join(game.CHAT)
            self.elsewhere(lambda ctx: ctx.bot(game.BOT).join(game.CHAT, hears=game.hears))
        elif self.target in ("avatar", "wolf"):
            if self.target == "wolf":
                self.world.spawn(game.Wolf, at=(1.5, 0.5))
            self.view = self.player.world(game.LAND)
        if self.target in NAMED:
            self.oid = format_oid(named_id(*NAMED[self.target]))
        else:
            (self.oid,) = self.world.all(KINDS[self.target])

    def delete_target(self) -> None:
        if self.target == "wolf":
            # From another sender than the ledger, whose calls would wait for its failed one.
            game.actions += [lambda ctx, me: me.remove(), lambda ctx, me: ctx.call(self.oid, game.act)]
            self.admin.answer("worker.call", self._request(self.player.oid, "act"))
            return
        with suppress(NotFound):
            oid = self.player.oid if self.target == "avatar" else self.oid
            self.admin.answer("object.delete", {"oid": oid})

    def on_target(self, action: Callable[[Any, Any], object]) -> None:
        """Run a function as a handler of the target."""
        game.actions.append(action)
        self.elsewhere(lambda ctx: ctx.call(self.oid, game.act))

    def elsewhere(self, action: Callable[[Any], object]) -> None:
        """Run a function as a handler of the ledger."""
        game.actions.append(lambda ctx, me: action(ctx))
        self.admin.answer("worker.call", self._request(game.LEDGER, "act"))

    def ask(self, request: Callable[..., Any], *arguments: Any, **fields: Any) -> None:
        """Make a client's request, and note its answer."""
        try:
            reply = request(*arguments, **fields)
        except ClientError as error:
            reply = error.fields()
        if getattr(reply, "status", 0) >= 400:
            reply = reply.json()
        fields = reply if isinstance(reply, dict) else {}
        self.answers.append(fields.get("code") or fields.get("error") or "ok")

    def pause_background(self) -> None:
        """Delay background functions. `TestWorld.hold` would also delay the start of a loan."""
        run = self.cluster.background.run
        self.cluster.background.run = lambda *work: self._paused.append(partial(run, *work))

    def resume_background(self) -> None:
        del self.cluster.background.run
        while self._paused:
            self._paused.pop()()
        self.cluster.settle()

    def advance(self, seconds: float, step_s: float = STEP_S) -> None:
        """Like `TestWorld.advance`, but in longer steps, because the table has over a thousand runs."""
        for _ in range(round(seconds / step_s)):
            self.cluster.now += step_s
            self.cluster.tick()
            self.cluster._deliver_until(self.cluster.now)

    def is_lending(self) -> bool:
        return any(group.store.lent for group in self.cluster.groups)

    def commits(self) -> list[int]:
        """Return the value that each committed run of the handler has read."""
        return list(self.world.fields(game.LEDGER)["values"])

    def outcome(self) -> str:
        """Describe how the work has ended, in the words of the table."""
        pages = [self.admin.answer("worker.parked", {"group": group}) for group in self.admin.groups]
        words = ["done"] * len(self.commits()) + ["parked" for page in pages for _ in page["calls"]]
        return "+".join(words + self.answers + self.world.fields(game.LEDGER)["answers"]) or "nothing"
