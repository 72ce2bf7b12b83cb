"""A game that starts a durable job from every kind of handler."""

from typing import Any

from connserver import (
    Context,
    HttpRequest,
    Member,
    Object,
    Plugin,
    Ref,
    Reply,
    Result,
    RoomObject,
    method,
    sensitive,
)
from connserver.world import Avatar, TileMap, World


class Service:
    """What the job calls. It uses up `outcomes`, raising those that are exceptions, and then answers "ok"."""

    def __init__(self, *outcomes: object) -> None:
        self.outcomes = list(outcomes)
        self.ids: list[str] = []
        self.texts: list[str] = []

    def __call__(self, job_id: str, text: str) -> object:
        self.ids.append(job_id)
        self.texts.append(text)
        outcome = self.outcomes.pop(0) if self.outcomes else "ok"
        if isinstance(outcome, BaseException):
            raise outcome
        return outcome


def record(me: Any, result: Result) -> Result:
    me.results.append(result.value if result.ok else result.code or result.error)
    return result


def job_game(service: Any, *, text_type: type = str, **options: Any) -> Plugin:
    """Each handler adds 1 to `paid`, and each `then` appends the value or error to `results`."""
    plugin = Plugin("game", "1.0")

    @plugin.background(**{"durable": True, **options})
    def work(job_id: str, text: text_type = "") -> object:  # type: ignore[valid-type]
        return service(job_id, text)

    @plugin.kind("player")
    class Player(Object):
        paid: int = 0
        results: list[Any] = []

    @plugin.internal
    def done(ctx: Context, me: Player, result: Result) -> Result:
        return record(me, result)

    @plugin.internal
    def start(ctx: Context, me: Player) -> Reply:
        me.paid += 1
        return ctx.background(work, then=done, text=me.named)

    @plugin.method("game.ask")
    def ask(ctx: Context, me: Player) -> Reply:
        return start(ctx, me)

    @plugin.method("game.order")
    def order(ctx: Context, me: Player) -> None:
        start(ctx, me)

    @plugin.method("game.flood")
    def flood(ctx: Context, me: Player, count: int) -> None:
        for _ in range(count):
            ctx.background(work, text=me.named)

    @plugin.method("game.relay")
    def relay(ctx: Context, me: Player, to: Ref[Player]) -> Reply:
        return ctx.call(to, start, then=done)

    @plugin.method("game.share")
    def share(ctx: Context, me: Player, other: Player) -> Reply:
        other.paid += 1
        return start(ctx, me)

    @plugin.method("game.later")
    def later(ctx: Context, me: Player) -> None:
        ctx.timer("start").set(start, after_s=0.1)

    @plugin.method("game.forget")
    def forget(ctx: Context, me: Player, hide: bool = False, **arguments: Any) -> None:
        ctx.background(
            work, **{name: sensitive(value) if hide else value for name, value in arguments.items()}
        )

    @plugin.on_delete
    def deleted(ctx: Context, user: str) -> None:
        ctx.background(work, text=f"deleted {user}")

    @plugin.http("POST", "/pay", on="ann", verify=lambda _: True, key=lambda request: "payment-1")
    def pay(ctx: Context, me: Player, request: HttpRequest) -> Reply:
        return start(ctx, me)

    @plugin.http("POST", "/plain", verify=lambda _: True, key=lambda request: "request-1")
    def plain(ctx: Context, request: HttpRequest) -> Reply:
        return ctx.background(work)

    @plugin.room("hall")
    class Hall(RoomObject):
        paid: int = 0
        results: list[Any] = []

        def on_leave(self, ctx: Context, member: Member) -> None:
            self.ask(ctx, member)

        @method("hall.ask")
        def ask(self, ctx: Context, member: Member) -> Reply:
            self.paid += 1
            return ctx.background(work, then=self.done)

        def done(self, ctx: Context, result: Result) -> Result:
            return record(self, result)

    @World(plugin, "land", TileMap.empty(256, 8)).avatar("hero")
    class Hero(Avatar):
        paid: int = 0
        results: list[Any] = []

        @method("land.ask")
        def ask(self, ctx: Context, wait: bool = True) -> Reply | None:
            self.paid += 1
            self.teleport((250, 4))  # the result must follow it to another zone
            reply = ctx.background(work, then=self.done)
            return reply if wait else None

        def done(self, ctx: Context, result: Result) -> Result:
            return record(self, result)

    return plugin
