"""Dispatcher: permissions, replies, errors, `@plugin.every`, user objects and operators' commands."""

from __future__ import annotations

from typing import Any

import pytest

from connserver import ClientError, Context, Object, Plugin, Refused, Result
from connserver.cluster.admin_api.base import to_document
from connserver.cluster.messages import Image
from connserver.errors import PluginLoadError
from connserver.limits import ID_RANGE
from connserver.protocol.ids import format_oid, named_id, object_id, partition_of
from connserver.protocol.records import replace
from partition.features.administration.objects import delete_object, get_object, list_objects, put_object
from partition.kernel.handlers import policies
from partition.kernel.handlers.deadline import HandlerTimeout, TimeLimits
from partition.kernel.handlers.invocation import Invocation, stored_call
from partition.loading.assembly import assemble
from partition.messages.callers import SYSTEM_CALLER
from partition.objects.store import Store
from partition.testing import TestWorld
from tests.unit.partition.stages import ANN, HERE, Stage, caller

plugin = Plugin("stage", version="1.2")


@plugin.kind("player")
class Player(Object):
    gold: int = 0
    seen: list[str] = []


@plugin.kind("thing", index=["npc"])
class Thing(Object):
    npc: bool = False


@plugin.method("stage.echo")
def echo(ctx: Context, me: Player, text: str, volume: int = 5, **fields: Any) -> dict[str, Any]:
    return {"text": text, "volume": volume, **fields}


@plugin.method("stage.give")
def give(ctx: Context, me: Player, what: str) -> Any:
    return {"number": 5, "text": "x", "list": [me], "none": None, "map": {"a": (1, 2)}, "object": me}[what]


@plugin.method("stage.bad")
def bad(ctx: Context, me: Player, what: str) -> Any:
    return {"complex": {"a": 1j}, "key": {"a\0": 1}, "nan": float("nan")}[what]


@plugin.method("stage.fail")
def fail(ctx: Context, me: Player) -> None:
    me.gold += 1
    errors: dict[str, Any] = {
        "timeout": HandlerTimeout,
        "control": lambda: Refused("a\0b"),
        "client": _conflict,
    }
    raise errors[ctx.user_name]()


def _conflict() -> ClientError:
    return ClientError("conflict", "there already")


@plugin.method("stage.rare", rate_hz=2)
def rare(ctx: Context, me: Player) -> None:
    pass


@plugin.method("stage.secret", roles=["builder", "admin"])
def secret(ctx: Context, me: Player) -> dict[str, Any]:
    return {"roles": sorted(ctx.roles), "user": ctx.user, "name": ctx.user_name, "session": ctx.session}


@plugin.internal
def note(ctx: Context, me: Player, word: str) -> None:
    me.seen.append(word)


@plugin.internal
def after(ctx: Context, me: Player, result: Result, word: str = "") -> Result:
    me.seen.append(f"{result.ok} {word}")
    return result


@plugin.internal
def only_things(ctx: Context, me: Thing) -> None:
    pass


@plugin.internal(create=True)
def touch(ctx: Context, me: Thing) -> dict[str, str]:
    return {"named": me.named}


@plugin.every(hz=10)
def tick(ctx: Context) -> None:
    for thing in ctx.objects.where(Thing, npc=True):
        ctx.room("ticks").send(dt=ctx.dt, at=ctx.now, oid=thing)


@plugin.every(hz=1, kind=Thing, where={"npc": True})
def seldom(ctx: Context) -> None:
    pass


@plugin.on_join
def joined(ctx: Context, me: Player) -> None:
    me.seen.append("joined")
    ctx.tell(me, "welcome")


@plugin.on_join
def joined_badly(ctx: Context, me: Player) -> None:
    me.seen.append("never")
    raise RuntimeError("bug")


@pytest.fixture
def stage() -> Stage:
    return Stage(plugin)


def error_of(outcome: Any) -> tuple[str, str]:
    assert outcome.error is not None
    assert outcome.images == [] and outcome.effects == []
    return outcome.error.error, outcome.error.reason


# --- return values ---


def test_a_returned_value_becomes_the_fields_of_the_reply(stage: Stage) -> None:
    assert stage.ok("stage.echo", text="hi", volume="7", mood="good").result == {
        "text": "hi",
        "volume": 7,
        "mood": "good",
    }
    answers = [stage.ok("stage.give", what=what).result for what in ("number", "text", "none", "map", "list")]
    assert answers == [
        {"result": 5},
        {"result": "x"},
        None,
        {"a": [1, 2]},
        {"result": [format_oid(ANN)]},
    ]
    assert stage.ok("stage.give", what="object").result == {"result": format_oid(ANN)}


@pytest.mark.parametrize("what", ["complex", "key", "nan"])
def test_a_returned_value_that_cannot_be_sent_is_a_plugin_error(stage: Stage, what: str) -> None:
    error, reason = error_of(stage.call("stage.bad", {"what": what}))
    assert error == "plugin_error" and "ValueError" not in reason


# --- permissions and arguments ---


def test_wrong_arguments_are_named(stage: Stage) -> None:
    cases: list[tuple[dict[str, Any], str]] = [
        ({}, "text"),
        ({"text": 5}, "text"),
        ({"text": "a", "volume": "loud"}, "volume"),
        ({"text": "a", "seq": 1}, "seq"),
        ({"text": "a", "me": 1}, "me"),
    ]
    for fields, name in cases:
        error, reason = error_of(stage.call("stage.echo", fields))
        assert error == "bad_argument" and f"argument `{name}`" in reason, reason
    error, reason = error_of(stage.call("stage.rare", {"extra": 1}))
    assert error == "bad_argument" and reason == "stage.rare: unknown argument `extra`; it accepts: none"


def test_clients_can_call_only_client_methods(stage: Stage) -> None:
    for name in ("stage.nothing", "stage.note", "stage.tick", "note", "stage.joined"):
        assert error_of(stage.call(name))[0] == "unknown_method"
    assert error_of(stage.call("stage.secret"))[0] == "forbidden"
    answer = stage.call("stage.secret", caller=caller("ann", "builder", "x")).result
    assert answer == {"roles": ["builder", "x"], "user": format_oid(ANN), "name": "ann", "session": 7}


def test_methods_lists_what_the_session_may_call(stage: Stage) -> None:
    plain = stage.run.plugins.describe(frozenset())
    assert [method["name"] for method in plain] == [
        "stage.bad",
        "stage.echo",
        "stage.fail",
        "stage.give",
        "stage.rare",
    ]
    assert plain[1]["arguments"] == [
        {"name": "text", "type": "text", "required": True},
        {"name": "volume", "type": "integer", "required": False, "default": 5},
    ]
    assert plain[1]["other_fields"] is True and plain[4]["rate_hz"] == 2.0
    assert len(stage.run.plugins.describe(frozenset({"admin"}))) == 6


def test_a_method_has_its_own_rate_per_user(stage: Stage) -> None:
    def at(now: float, session: int = 1) -> Any:
        outcome = stage.call("stage.rare", now=now, caller=caller(session=session))
        return outcome.error and outcome.error.error

    assert [at(1.0), at(1.0), at(1.0, 2), at(1.4)] == [None, *3 * ["rate_limited"]]
    outcome = stage.call("stage.rare", now=1.1, caller=caller(session=1))
    assert outcome.error is not None and outcome.error.retry_after_ms == 400
    assert at(1.5) is None
    assert [at(0.0), at(0.6)] == ["rate_limited", None], (
        "a clock that was set back does not block the session for long"
    )


# --- errors ---


def test_a_client_receives_only_the_incident_number_of_a_failure(stage: Stage) -> None:
    def failing(name: str) -> ClientError:
        outcome = stage.call("stage.fail", caller=replace(caller(), name=name))
        assert outcome.error is not None and stage.fields()["gold"] == 0
        return outcome.error

    assert failing("client").error == "conflict"
    bug = failing("ann")
    assert bug.error == "plugin_error" and bug.incident and bug.incident in bug.reason
    assert "KeyError" in stage.incidents[-1] and "KeyError" not in str(bug.fields())
    assert "stage.fail of plugin stage 1.2" in stage.incidents[-1]
    assert failing("ann").incident != bug.incident
    assert failing("control").error == "plugin_error"
    late = failing("timeout")
    assert late.error == "timeout" and late.incident
    first = {"plugin": "stage", "version": "1.2", "method": "stage.fail", "incident": bug.incident}
    assert stage.run.failing() == [first]
    stage.run.use(stage.run.plugins)
    assert stage.run.failing() == []


def test_an_interrupted_process_is_not_an_incident(stage: Stage) -> None:
    interrupting = Plugin("keys", version="1")

    @interrupting.method("keys.press")
    def press(ctx: Context, me: Object) -> None:
        raise KeyboardInterrupt

    other = Stage(interrupting)
    with pytest.raises(KeyboardInterrupt):
        other.call("keys.press")
    assert other.run.running is None and other.incidents == []


def test_slow_callbacks_are_reported_and_the_running_one_is_known() -> None:
    now = [0.0]
    watched = Plugin("watch", version="3")
    seen: list[Any] = []
    overdue: list[bool] = []

    @watched.method("watch.sleep")
    def sleep(ctx: Context, me: Object, s: float) -> None:
        seen.append(watching.run.running)
        now[0] += s / 2
        overdue.append(
            watching.run.is_overdue(TimeLimits({"watch": 0.2}, 9.0), lambda start, end: end - start)
        )
        now[0] += s / 2

    watching = Stage(watched, clock=lambda: now[0])
    watching.ok("watch.sleep", s=0.019)
    assert watching.slow == []
    watching.ok("watch.sleep", s=0.5)
    assert watching.slow == [("watch.sleep", 500.0)] and watching.run.running is None
    assert overdue == [False, True] and not watching.run.is_overdue(TimeLimits({}, 0.0), max)
    running = seen[1]
    assert (running.name, running.version) == ("watch.sleep", "3")


# --- calls of plugins ---


def test_an_internal_method_ignores_the_arguments_of_its_then(stage: Stage) -> None:
    assert stage.internal("stage.note", word="a", other=1).error is None
    assert stage.internal("stage.after", result=Result({"x": 1}), word="b", other=1).result == {"x": 1}
    assert stage.fields()["seen"] == ["a", "True b"]
    assert error_of(stage.internal("stage.after", word="b"))[0] == "bad_argument"
    assert error_of(stage.internal("stage.echo", text="x"))[0] == "unknown_method"


def test_returning_an_error_keeps_the_changes(stage: Stage) -> None:
    refused = Result.of(None, Refused("trade.gone", "sold"))
    outcome = stage.internal("stage.after", result=refused)
    assert outcome.error is not None and outcome.images
    assert (outcome.error.code, outcome.error.reason) == ("trade.gone", "sold")
    assert stage.stored()["seen"] == ["False "]


def test_a_missing_target_or_one_of_another_kind_is_not_found(stage: Stage) -> None:
    nowhere = object_id(HERE, 12345678)
    assert error_of(stage.internal("stage.note", nowhere, word="a"))[0] == "not_found"
    assert error_of(stage.internal("stage.only_things"))[0] == "not_found"


def test_the_first_call_on_a_named_object_creates_it(stage: Stage) -> None:
    oid = named_id("thing", "lamp")

    def touched(oid: int = oid, **named: str) -> Any:
        arguments: dict[str, Any] = {f"cs.{key}": value for key, value in named.items()}
        return stage.run.attempt(
            stored_call(stage.run.plugins, policies.CALL, "stage.touch", oid, caller(), arguments), 1.0
        )

    assert error_of(touched())[0] == "not_found"
    assert error_of(touched(name="bulb"))[0] == "not_found"
    first = touched(name="lamp")
    assert first.result == {"named": "lamp"} and [image.oid for image in first.images] == [oid]
    again = touched(name="lamp")
    assert again.images == [] and again.result == {"named": "lamp"}
    assert touched().result == {"named": "lamp"}
    other = object_id(partition_of(oid), (1 << 47) + 5)
    stage.store.put(Image(other, "thing", 1, b"\x82\xa3npc\xc2\xa7cs.name\xa4lamp"))
    assert touched(other, name="lamp").error is None
    assert error_of(touched(other, name="bulb"))[0] == "conflict"


# --- @plugin.every ---


def test_every_runs_where_there_are_objects_and_skips_missed_runs(stage: Stage) -> None:
    assert stage.run.schedule.take_due(1.0) == []
    for partition in (5, 3):
        stage.store.put(Image(object_id(partition, 1 << 21), "thing", 1, b"\x81\xa3npc\xc3"))
    stage.store.put(Image(object_id(9, 1 << 21), "thing", 1, b"\x80"))

    def due(now: float) -> dict[str, Any]:
        return {
            name: (partitions, pytest.approx(dt)) for name, partitions, dt in stage.run.schedule.take_due(now)
        }

    assert due(1.05) == {}
    assert due(1.1) == {"stage.tick": ([3, 5, 9], 0.1)}
    assert due(1.15) == {}
    assert due(1.21) == {"stage.tick": ([3, 5, 9], 0.11)}
    assert due(2.0) == {"stage.tick": ([3, 5, 9], 0.79), "stage.seldom": ([3, 5], 1.0)}
    assert due(2.05) == {}, "missed runs are not repeated"
    assert due(2.1)["stage.tick"][1] == 0.1
    outcome: Any = stage.run.attempt(
        Invocation(
            policies.REAL_TIME,
            stage.run.plugins.periodic_tasks["stage.tick"].method,
            None,
            SYSTEM_CALLER,
            dt=0.25,
            partition=3,
        ),
        2.5,
    )
    assert [effect.fields for effect in outcome.effects] == [
        {"dt": 0.25, "at": 2.5, "oid": format_oid(object_id(3, 1 << 21))}
    ]
    assert due(0.5) != {}, "a clock that was set back does not stop `every`"


# --- users ---


def test_a_failing_on_join_callback_does_not_stop_the_login_or_the_other_callbacks() -> None:
    world = TestWorld([plugin])
    ann = world.login("ann")
    assert [event["msg"] for event in ann.events()] == ["welcome"]
    assert world.fields(ann)["seen"] == ["joined"] and len(world.incidents) == 1


def test_user_objects_are_created_once_and_keep_their_name(stage: Stage) -> None:
    assert stage.run.user_name(ANN) == "ann" and stage.run.user_name(object_id(1, 1)) is None
    assert stage.run.open_user(ANN, "ann").images == []
    clash = stage.run.open_user(ANN, "bob")
    assert clash.error is not None and clash.error.error == "conflict"


def test_a_built_in_user_object_takes_the_kind_of_the_plugin() -> None:
    plain = Stage()
    assert plain.run.plugins.user_kind == "user"
    image = plain.store.image(ANN)
    assert image is not None and image.kind == "user"
    stage = Stage(plugin, store=plain.store)
    assert stage.run.user_name(ANN) == "ann" and stage.fields() == {"gold": 0, "seen": []}
    assert stage.ok("stage.echo", text="x").images == []
    (image,) = stage.internal("stage.note", word="a").images
    assert image.kind == "player" and stage.run.user_name(ANN) == "ann"


def test_an_object_without_its_plugin_cannot_be_changed(stage: Stage) -> None:
    stage.internal("stage.note", word="a")
    before = stage.store.image(ANN)
    other = Plugin("other", version="1")

    @other.method("other.look")
    def look(ctx: Context, me: Object) -> str:
        return me.named

    @other.method("other.write")
    def write(ctx: Context, me: Object) -> None:
        me.gold = 5  # type: ignore[attr-defined]

    plain = Stage(other, store=stage.store)
    assert plain.ok("other.look").result == {"result": "ann"}
    assert error_of(plain.call("other.write"))[0] == "plugin_error"
    assert plain.store.image(ANN) == before


# --- operators ---


def test_an_operator_reads_and_changes_objects(stage: Stage) -> None:
    run = stage.run
    assert to_document(get_object(run, ANN)) == {
        "oid": format_oid(ANN),
        "kind": "player",
        "schema": 1,
        "fields": {"gold": 0, "seen": []},
        "name": "ann",
    }
    assert put_object(run, ANN, "player", {"gold": 5}).images and stage.stored()["gold"] == 5
    made = put_object(run, None, "thing", {"npc": True}, near=ANN)
    assert isinstance(made.result, dict)
    oid = int(str(made.result["oid"]), 16)
    assert partition_of(oid) == HERE and stage.fields(oid) == {"npc": True}
    fixed = put_object(run, object_id(HERE, 77), "thing", {})
    assert fixed.error is None
    page = list_objects(run, "thing", 0, 1)
    assert page.next == format_oid(object_id(HERE, 77)) and len(page.rows) == 1
    rest = list_objects(run, "", object_id(HERE, 77), 100)
    kinds = [row.kind for row in rest.rows]
    assert kinds == ["thing", "player"] and rest.next == ""
    assert delete_object(run, oid).images[0].data is None
    stage.store.check_invariants()


def test_wrong_commands_of_an_operator_are_refused(stage: Stage) -> None:
    run = stage.run
    cases = [
        (put_object(run, ANN, "player", {"gold": "x"}), "bad_argument", "field 'gold'"),
        (put_object(run, ANN, "player", {"glod": 1}), "bad_argument", "no field 'glod'"),
        (put_object(run, ANN, "thing", {}), "bad_argument", "is not of kind thing"),
        (put_object(run, ANN, "dragon", {}), "bad_argument", "'dragon'; declared: player, thing"),
        (put_object(run, None, "thing", {}), "bad_argument", "near"),
        (delete_object(run, object_id(1, 1 << 22)), "not_found", "no plugin has an object"),
    ]
    for outcome, error, message in cases:
        assert outcome.error is not None and outcome.error.error == error, outcome
        assert message in outcome.error.reason
    assert stage.fields()["gold"] == 0
    with pytest.raises(ClientError, match="not_found"):
        get_object(run, 5)


def test_ids_are_reserved_in_ranges() -> None:
    store = Store()
    first, images = store.allocate(4)
    assert first == 1 << 20 and [image.oid for image in images] == [object_id(4, 0)]
    assert store.allocate(4) == (first + 1, [])
    assert store.allocate(4, 256, 256) == (first + 256, [])
    for image in images:
        store.put(image)
    assert store.allocate(4)[0] == first + ID_RANGE, (
        "what a former worker may have used is not given out again"
    )
    block, images = store.allocate(4, 10_000, 8)
    assert block % 8 == 0 and len(images) == 1
    assert store.allocate(4)[0] == block + 10_000
    store.check_invariants()


def test_new_plugins_are_used_from_the_next_call_or_refused(stage: Stage) -> None:
    stage.internal("stage.note", word="a")
    newer = Plugin("stage", version="2")

    class Player2(Object):
        gold: int = 0

    newer.kind("player", schema=2)(Player2)
    newer.method("stage.version")(lambda ctx, me: ctx.objects.get(me).gold)
    with pytest.raises(PluginLoadError, match="nothing was changed"):
        stage.run.use(assemble([newer]))
    assert stage.ok("stage.echo", text="x").result == {"text": "x", "volume": 5}
    newer.migrate("player", to=2)(lambda fields: {"gold": len(fields["seen"])})
    stage.run.use(assemble([newer]))
    assert stage.ok("stage.version").result == {"result": 1}
    assert error_of(stage.call("stage.echo", {"text": "x"}))[0] == "unknown_method"
