"""The rules for a handler that cannot finish: every kind of handler, crossed with every fault.

`TABLE` states each outcome, which is the same with 1, 2 and 4 groups, except for `STALE` and `SKIPPED`:

    done       the handler has committed, exactly once
    parked     the work is in `parked list`
    nothing    it has ended without an effect
    ok, busy…  the answer that its client or its `then` has received
    stale      it has read a value from before the loan, or a wrong tile
    5x         the number of failed attempts
    a > b      `a`, and `b` after the fix is deployed
    -          such work is never pending in that way
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import cache, partial
from typing import Any

import pytest

from connserver import Refused
from connserver.protocol.ids import parse_oid
from partition.kernel.handlers.deadline import HandlerTimeout
from partition.loading.assembly import assemble
from partition.messages.operations import ProfileChanged
from partition.versions.impact.outline import outline_of
from tests.unit.partition.kernel import rules_game as game
from tests.unit.partition.kernel.rules_game import CHAT, HALL, LAND, LEDGER, PLAYER, POT, script
from tests.unit.partition.kernel.rules_scene import Scene

REQUEST, AWAITED, STORED, DROPPED, PERIODIC = range(5)
"""A client waits for it; a `then` does; nobody does; it may be lost; it may be lost, but comes again."""

TABLE = """
fault          | request         | awaited         | stored           | dropped    | periodic
one timeout    | 1x timeout      | 1x done+ok      | 1x done          | 1x nothing | done
timeouts       | 1x timeout      | 5x timeout      | 5x parked > done | 1x nothing | nothing > done
exception      | 1x plugin_error | 1x plugin_error | 1x parked > done | 1x nothing | nothing > done
refusal        | 1x refused      | 1x refused      | 1x nothing       | 1x nothing | nothing > done
lent target    | done+ok         | done+ok         | done             | done       | done
lent neighbor  | done+ok         | done+ok         | done             | done       | done
remote chunk   | done+ok         | done+ok         | done             | done       | done
long loan      | busy            | done+ok         | done             | done       | done
chunk outage   | busy            | done+ok         | done             | nothing    | done
new state      | done+ok         | done+ok         | done             | done       | done
deleted target | not_found       | not_found       | nothing          | nothing    | nothing
successor      | -               | -               | nothing          | -          | -
deleted retry  | -               | not_found       | nothing          | -          | -
deleted parked | -               | -               | nothing          | -          | -
crash          | done+ok         | done+ok         | done             | done       | done
"""
ROWS = [[cell.strip() for cell in line.split("|")] for line in TABLE.splitlines()[2:]]
RULES = {fault: cells for fault, *cells in ROWS}

Step = Callable[[Scene], object]


class Impossible(str):
    """The reason why a handler cannot meet a fault."""


def wait(scene: Scene) -> None:
    """Do nothing, because time triggers the handler."""


@dataclass(frozen=True)
class Handler:
    """`prepare` runs before the fault begins, and `trigger` during it. `differs` overrides `TABLE`."""

    policy: int
    target: str
    trigger: Step = wait
    prepare: Step = wait
    differs: dict[str, str] = field(default_factory=dict)
    is_scheduled: bool = False
    """Whether `prepare` leaves the work pending on its target."""


def timer(target: str, callback: Any, **options: Any) -> Handler:
    def prepare(scene: Scene) -> None:
        scene.on_target(lambda ctx, me: ctx.timer("bell").set(callback, after_s=0.25, **options))

    return Handler(STORED, target, prepare=prepare, is_scheduled=True)


def call(policy: int, target: str, callback: Any, **options: Any) -> Handler:
    return Handler(policy, target, lambda s: s.elsewhere(lambda ctx: ctx.call(s.oid, callback, **options)))


def each(**options: Any) -> Step:
    return lambda s: s.elsewhere(lambda ctx: ctx.each(game.Box, game.work, **options))


def then_of(start: Callable[[Any], object], differs: dict[str, str] | None = None) -> Handler:
    def prepare(scene: Scene) -> None:
        scene.pause_background()
        scene.on_target(lambda ctx, me: start(ctx))

    return Handler(STORED, "box", Scene.resume_background, prepare, differs or {}, is_scheduled=True)


def sweep_to_last_group(scene: Scene) -> None:
    scene.on_target(lambda ctx, me: ctx.each(game.Ledger, game.idle, then=game.then))
    for _ in scene.cluster.groups[1:]:
        scene.cluster.tick()


def send(msg: str, **fields: Any) -> Step:
    return lambda s: s.ask(s.player.call, msg, **fields)


def post(path: str) -> Step:
    return lambda s: s.ask(s.world.http, "POST", path, body={}, user=PLAYER)


def shoot(x: float, y: float) -> Step:
    return lambda s: s.view.call("hero.shoot", x=x, y=y)


def log_in(scene: Scene) -> None:
    scene.ask(scene.world.login, PLAYER)


def drop(scene: Scene) -> None:
    scene.world.drop(scene.player)


def resume(scene: Scene) -> None:
    scene.world.resume(scene.player)


def almost_expire(scene: Scene) -> None:
    drop(scene)
    scene.advance(119.75, step_s=119.75)


def update_profile(scene: Scene) -> None:
    scene.elsewhere(lambda ctx: ctx.update_profile(scene.player.oid))


def leave(scene: Scene) -> None:
    scene.player.start("room.leave", room=HALL)


def add_visitor(scene: Scene) -> None:
    scene.visitor = scene.world.login("gus")


def join(**fields: Any) -> Step:
    return lambda s: s.ask(s.visitor.join, HALL, **fields)


def join_world(scene: Scene) -> None:
    scene.ask(scene.player.join, LAND, chunks=True)


def use_http(scene: Scene) -> None:
    scene.world.http("POST", "/call/game.work", body={}, user=PLAYER)


def leave_world(scene: Scene) -> None:
    scene.view.leave()
    scene.advance(1.5)


def walk(scene: Scene) -> None:
    scene.on_target(lambda ctx, me: me.walk_to(3.5, 0.5))


DELETIONS = ("deleted target", "successor", "deleted retry", "deleted parked")
NO_TARGET = dict.fromkeys(("lent target", *DELETIONS), Impossible("it runs on no existing object"))
DELETES = dict.fromkeys(DELETIONS, Impossible("the deletion is its trigger"))
CREATES = {"deleted target": Impossible("its trigger creates the target")}
EVICTED = {"deleted target": "forbidden"}  # the client is no longer a member
STALE = {"lent neighbor": "stale done+ok", "long loan": "stale done+ok"}  # a guard stores nothing
VOLATILE = {"crash": "done or nothing"}  # it is only in memory until it runs
WAITS = {"chunk outage": "done"}  # nothing would repeat it
SKIPPED = dict.fromkeys(("lent neighbor", "remote chunk", "long loan"), "nothing")  # its room cannot wait
NO_STATE = {"new state": "nothing"}  # a room's input is skipped, even with one group
COUNTED = {  # the result of a sweep has only counts
    "timeouts": "5x parked+failed > done+failed",
    "exception": "1x parked+failed > done+failed",
    "refusal": "1x failed",
    "deleted target": "ok",
    "deleted retry": "failed",
}

HANDLERS = {
    "user method": Handler(REQUEST, "user", send("game.work")),
    "borrowing method": Handler(REQUEST, "user", send("game.borrow", pot=POT)),
    "guard": Handler(REQUEST, "user", send("game.guarded"), differs=STALE),
    "on_export": Handler(REQUEST, "user", send("game.export")),
    "HTTP route": Handler(REQUEST, "box", post("/box")),
    "HTTP call": Handler(REQUEST, "user", post("/call/game.work"), differs=CREATES),
    "login": Handler(REQUEST, "user", log_in, differs=NO_TARGET),
    "admit": Handler(REQUEST, "user", log_in, differs=NO_TARGET),
    "room method": Handler(REQUEST, "room", send("hall.work", room=HALL), differs=EVICTED),
    "room on_create": Handler(REQUEST, "user", join(), add_visitor, NO_TARGET),
    "room on_join": Handler(REQUEST, "room", join(), add_visitor, CREATES),
    "room on_watch": Handler(REQUEST, "room", join(watch=True), add_visitor, {"deleted target": "closed"}),
    "avatar method": Handler(REQUEST, "avatar", lambda s: s.ask(s.view.call, "hero.work"), differs=EVICTED),
    "avatar on_spawn": Handler(REQUEST, "user", join_world, differs=NO_TARGET),
    "avatar on_join": Handler(REQUEST, "avatar", join_world, leave_world, CREATES),
    "call with then": call(AWAITED, "box", game.work, then=game.answered),
    "borrowing call with then": call(AWAITED, "box", game.borrow, pot=POT, then=game.answered),
    "entity call with then": call(AWAITED, "wolf", game.Wolf.hurt, then=game.answered),
    "each with then": Handler(AWAITED, "box", each(then=game.counted), differs=COUNTED),
    "call": call(STORED, "box", game.work),
    "borrowing call": call(STORED, "box", game.borrow, pot=POT),
    "entity call": call(STORED, "wolf", game.Wolf.hurt),
    "each": Handler(STORED, "box", each()),
    "timer": timer("box", game.work),
    "repeating timer": timer("box", game.work, every_s=60),
    "borrowing timer": timer("box", game.borrow, pot=POT),
    "room timer": timer("room", game.work),
    "entity timer": timer("wolf", game.Wolf.hurt),
    "then of a call": then_of(lambda ctx: ctx.call(LEDGER, game.await_job, then=game.then)),
    "then of a job": then_of(lambda ctx: ctx.background(game.job, then=game.then)),
    "then of a thread": then_of(lambda ctx: ctx.background(game.thread, then=game.then), VOLATILE),
    "then of each": Handler(STORED, "box", prepare=sweep_to_last_group, is_scheduled=True),
    "on_join": Handler(STORED, "user", lambda s: s.world.login(PLAYER), differs=CREATES),
    "on_leave": Handler(STORED, "user", lambda s: s.player.start("logout")),
    "on_expire": Handler(STORED, "user", prepare=almost_expire),
    "on_lost": Handler(STORED, "user", drop),
    "on_back": Handler(STORED, "user", resume, drop),
    "on_http": Handler(STORED, "user", use_http, differs=CREATES),
    "on_payment": call(STORED, "user", game.pay),
    "on_profile": Handler(STORED, "user", update_profile),
    "on_delete": Handler(STORED, "user", Scene.delete_target, differs=NO_TARGET),
    "bot hears": Handler(STORED, "bot", lambda s: s.player.call("room.send", room=CHAT, text="hi")),
    "room on_start": Handler(STORED, "room", lambda s: s.on_target(lambda ctx, me: ctx.room().start())),
    "room on_lost": Handler(STORED, "room", drop),
    "room on_back": Handler(STORED, "room", resume, drop),
    "room on_profile": Handler(STORED, "room", update_profile),
    "room on_leave": Handler(STORED, "room", leave),
    "room on_end": Handler(STORED, "room", lambda s: s.on_target(lambda ctx, me: ctx.room().close())),
    "avatar on_leave": Handler(STORED, "avatar", lambda s: s.player.start("room.leave", room=LAND)),
    "avatar on_delete": Handler(STORED, "avatar", Scene.delete_target, differs=DELETES),
    "profile": Handler(STORED, "user", update_profile),
    "room input": Handler(
        DROPPED, "room", lambda s: s.player.input("hall.press", room=HALL), differs=SKIPPED | NO_STATE
    ),
    "avatar input": Handler(DROPPED, "avatar", lambda s: s.view.input("hero.press")),
    "entity message": Handler(DROPPED, "wolf", lambda s: s.view.call("hero.strike"), differs=VOLATILE),
    "on_hit": Handler(DROPPED, "wolf", shoot(1.5, 0.5), differs=VOLATILE),
    "on_hit_wall": Handler(DROPPED, "avatar", shoot(0.5, 2.5), differs=NO_TARGET | VOLATILE | WAITS),
    "on_arrive": Handler(STORED, "wolf", prepare=walk),
    "on_enter_area": Handler(DROPPED, "wolf", prepare=walk, differs=WAITS),
    "on_exit_area": Handler(DROPPED, "wolf", prepare=walk, differs=WAITS),
    "periodic task": Handler(PERIODIC, "box"),
    "room tick": Handler(PERIODIC, "room"),
    "think": Handler(PERIODIC, "wolf"),
    "state on_start": Handler(PERIODIC, "state", Scene.delete_target, differs=NO_TARGET),
}


def rule(name: str, fault: str) -> str:
    handler = HANDLERS[name]
    if fault in handler.differs:
        return handler.differs[fault]
    if fault == "lent target" and handler.target == "room":
        return Impossible("rooms are never lent")
    if fault == "successor" and not handler.is_scheduled:
        return Impossible("it is addressed by name when it starts, so a successor is its proper target")
    cell = RULES[fault][handler.policy]
    return Impossible("such work is never pending in that way") if cell == "-" else cell


# --- the faults, each of which checks that it has occurred ---


def begin(scene: Scene, name: str, **settings: Any) -> Handler:
    scene.create_target()
    HANDLERS[name].prepare(scene)
    vars(script).update(handler=name, **settings)
    return HANDLERS[name]


def deploy(scene: Scene) -> None:
    scene.world.use([game.plugin])


def fail(scene: Scene, name: str, error: BaseException, times: int = 1000) -> str:
    handler = begin(scene, name, error=error, max_failures=times)
    handler.trigger(scene)
    scene.advance(1)
    scene.advance(8, step_s=1)
    assert script.failures
    assert scene.world.incidents or isinstance(error, Refused) or times == 1, "the failure is invisible"
    before, failures = scene.outcome(), script.failures
    if handler.policy == STORED and before == "nothing" and not isinstance(error, Refused):
        assert scene.world.discarded, "the loss is not listed"
    if before == "parked" and isinstance(error, Exception) and "crash" not in handler.differs:
        scene.world.restart(1)
        scene.advance(3, step_s=1)
        assert (scene.outcome(), script.failures) == (before, failures + 1), "a new primary tries it once"
    script.error = None
    deploy(scene)
    scene.advance(3, step_s=1)
    count = "" if handler.policy == PERIODIC else f"{failures}x "
    return count + " > ".join(dict.fromkeys([before, scene.outcome()]))


@cache
def partition_of_handler(name: str) -> int:
    scene = Scene(1, HANDLERS[name].target)
    begin(scene, name).trigger(scene)
    scene.advance(1.5)
    return script.partition


def block(scene: Scene, name: str, reads: str, *, is_down: bool = False) -> str:
    """Keep what the handler reads in another group for a while. Its value is then 1, and was 0 before."""
    world, groups = scene.world, len(scene.cluster.groups)
    if reads == "chunk":
        world.set_tile("ground", 1, 1, game.WALL, map=game.FAR_MAP)
        world.restart(0)  # no group has a copy now
    else:
        borrower = world.login(game.BORROWER)
    if reads == "neighbor":
        neighbor = scene.create("pot", game.neighbor_name(partition_of_handler(name)))
        vars(script).update(vars(game.Script()))
    handler = begin(scene, name, reads=reads)
    held = ExitStack()
    if groups > 1:
        held.enter_context(world.hold(*range(groups // 2, groups)))
    if reads != "chunk":
        borrower.start("game.donate", to=neighbor if reads == "neighbor" else scene.oid)
    elif is_down:
        # A transaction that is in flight when a group fails has to wait, so the outage must be known first.
        (chunk,) = world.all(f"{LAND}-chunk")
        for group in scene.cluster.groups[: groups // 2]:
            with group.event(world.now):
                group.router.send(parse_oid(chunk), ProfileChanged(parse_oid(chunk)))  # any message will do
        scene.advance(2.5, step_s=0.5)

    def release_later() -> None:
        with held:
            world.advance(0.01)  # lets the trigger go first
            scene.advance(3, step_s=0.5) if is_down else scene.advance(1.5)
            if groups > 1:
                assert reads == "chunk" or scene.is_lending()
                assert reads == "target" or script.attempts, "the handler has not met the fault"

    world.together(partial(handler.trigger, scene), release_later)
    scene.advance(3, step_s=1)
    world.check()
    assert not scene.is_lending()
    return ("stale " if 0 in scene.commits() else "") + scene.outcome()


def await_state(scene: Scene, name: str) -> str:
    """Let the first replica of the state that the handler reads arrive late."""
    handler = begin(scene, name, reads="state")
    for group in scene.cluster.groups:
        del group.states._copies[group.plugins.states[game.Live]]
        group.states._overdue_at = scene.world.now + 2

    def send_later() -> None:
        scene.world.advance(0.01)  # lets the trigger go first
        scene.advance(1.25)
        assert script.attempts and not scene.commits()
        scene.world.put("live:live", gold=1)

    scene.world.together(partial(handler.trigger, scene), send_later)
    scene.advance(3, step_s=1)
    scene.world.check()
    assert not scene.is_lending() and 0 not in scene.commits()
    return scene.outcome()


def delete(scene: Scene, name: str, *, has_successor: bool = False) -> str:
    handler = begin(scene, name)
    script.handler = ""  # the deletion itself runs some hooks
    scene.delete_target()
    with pytest.raises(KeyError):
        scene.world.fields(scene.oid)
    if has_successor:
        scene.create_target()
    script.handler = name
    handler.trigger(scene)
    scene.advance(1.5)
    return scene.outcome()


def replace_after_failure(scene: Scene, name: str, error: BaseException) -> str:
    begin(scene, name, error=error).trigger(scene)
    for _ in range(6):
        scene.advance(0 if script.failures else 0.25)
    assert script.failures
    script.handler, script.error = "", None
    scene.delete_target()
    scene.create_target()
    script.handler = name
    deploy(scene)
    scene.advance(3, step_s=1)
    assert scene.world.discarded, "the loss is not listed"
    return scene.outcome()


def crash(scene: Scene, name: str) -> str:
    """Crash after each commit in turn."""
    handler = HANDLERS[name]
    scene.create_target()
    if not handler.is_scheduled:
        handler.prepare(scene)

    def run() -> None:
        scene.answers.clear()
        script.handler = name
        if handler.is_scheduled:
            handler.prepare(scene)
        handler.trigger(scene)
        scene.advance(2, step_s=0.5)

    outcomes = {scene.outcome() for _ in scene.world.steps_of(run)}
    assert scene.world.crashed
    scene.world.check()
    if rule(name, "crash") == VOLATILE["crash"]:
        outcomes.add("nothing")  # allowed, but not required
    return " or ".join(sorted(outcomes))


FAULTS: dict[str, Callable[[Scene, str], str]] = {
    "one timeout": partial(fail, error=HandlerTimeout(), times=1),
    "timeouts": partial(fail, error=HandlerTimeout()),
    "exception": partial(fail, error=NameError("typo")),
    "refusal": partial(fail, error=Refused("refused")),
    "lent target": partial(block, reads="target"),
    "lent neighbor": partial(block, reads="neighbor"),
    "remote chunk": partial(block, reads="chunk"),
    "long loan": partial(block, reads="neighbor", is_down=True),
    "chunk outage": partial(block, reads="chunk", is_down=True),
    "new state": await_state,
    "deleted target": delete,
    "successor": partial(delete, has_successor=True),
    "deleted retry": partial(replace_after_failure, error=HandlerTimeout()),
    "deleted parked": partial(replace_after_failure, error=NameError("typo")),
    "crash": crash,
}
OUTAGES = ("long loan", "chunk outage")
"""These need a second group that is down."""

CELLS = [
    (name, fault) for name in HANDLERS for fault in RULES if not isinstance(rule(name, fault), Impossible)
]


@pytest.fixture(scope="module", autouse=True)
def assemble_once() -> Iterator[None]:
    """Loading the game takes longer than most runs."""
    table = assemble([game.plugin])
    outline = outline_of(table)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("partition.testing.deployment.assemble", lambda plugins, newer, **_: table)
        for module in ("testing.updates", "versions.impact.assess"):
            patch.setattr(f"partition.{module}.outline_of", lambda *_: outline)
        yield


def outcome(name: str, fault: str, groups: int) -> str:
    scene = Scene(groups, HANDLERS[name].target)
    result = FAULTS[fault](scene, name)
    for group in scene.cluster.groups:
        group.check_invariants()
    return result


@pytest.mark.parametrize(("name", "fault"), CELLS)
def test_rule(name: str, fault: str) -> None:
    assert outcome(name, fault, groups=2) == rule(name, fault)


@pytest.mark.slow
@pytest.mark.ci
@pytest.mark.parametrize(("name", "fault"), CELLS)
def test_a_rule_holds_with_any_number_of_groups(name: str, fault: str) -> None:
    assert outcome(name, fault, groups=4) == rule(name, fault)
    if fault not in OUTAGES:  # a single group lends nothing, so no read is stale and nothing is skipped
        expected = RULES[fault][HANDLERS[name].policy] if fault in SKIPPED else rule(name, fault)
        assert outcome(name, fault, groups=1) == expected
