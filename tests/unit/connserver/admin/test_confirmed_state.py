"""An operation with `based_on` does what its operator saw and confirmed, or nothing."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest
from click.testing import CliRunner

from connserver import Context, Object, Plugin, RoomObject, sensitive, shared, transient
from connserver.admin.objects import delete_object, get_object, get_transients, put_object
from connserver.admin.players.details import show_user
from connserver.admin.players.moderation import (
    ShortensPenalty,
    ban_user,
    dismiss_reports,
    list_reports,
    mute_user,
    unban_user,
    unmute_user,
)
from connserver.admin.rooms import close_room, get_room
from connserver.cli import confirmation
from connserver.cli.game_data import moderation as moderation_commands
from connserver.cli.game_data import objects as object_commands
from connserver.cluster.admin_api.base import json_default, to_document
from connserver.cluster.admin_api.server import find_command
from connserver.errors import NotFound, StateChanged
from connserver.parts import Chat, Moderation
from connserver.protocol.names import DISMISS, JUDGE
from partition.testing import TestWorld
from tests.support.operator import WorldAdmin, operator
from tests.support.realm import enter, field, realm

plugin = Plugin("game", "1.0")
chat = Chat(plugin, "chat")


@dataclass
class Pose:
    x: float = 1.0


@plugin.kind("player", user=True)
class Player(Object):
    gold: int = 100
    ships: list[str] = ["skiff"]
    speed: float = 1.0
    huge: float = 1.2345678901234567e19
    serial: int = 2**53 - 1
    picture: bytes = b"\xff\x00"
    slots: dict[int, float] = {2: 2.0, 1: 0.5}
    tags: set[str] = {"b", "a"}
    spot: tuple[int, int] = (1, 2)
    extra: Any = True
    email: str = sensitive("ann@example.com")
    mood: set[str] = transient({"calm"})
    home: Pose = Pose()
    poses: dict[int, Pose] = transient({3: Pose()})


@plugin.room("table")
class Table(RoomObject):
    pot: int = 0
    poses: dict[str, Pose] = shared({}, fast=True)


@plugin.method("game.cheat")
def cheat(ctx: Context, me: Player, for_s: float) -> None:
    chat.mute(ctx, me, for_s=for_s)


class Racing(WorldAdmin):
    """Lets `race` happen after the operation's reads, just before its change."""

    def __init__(self, world: TestWorld, race: Callable[[], object]) -> None:
        super().__init__(world)
        self._race = race

    def answer(self, command: str, arguments: dict[str, Any]) -> Any:
        if find_command(command).mutates and arguments.get("method", JUDGE).endswith((JUDGE, DISMISS)):
            self._race()
        return super().answer(command, arguments)


class OldWorkers(WorldAdmin):
    """Workers of 0.9.0 ignore the arguments that they do not know."""

    def answer(self, command: str, arguments: dict[str, Any]) -> Any:
        arguments.pop("based_on", None)
        if command == "worker.call":
            arguments["fields"].pop("based_on", None)
        return super().answer(command, arguments)


type Outdate = Callable[[Callable[[], object]], WorldAdmin]


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> TestWorld:
    world = TestWorld([plugin], groups=3)
    monkeypatch.setattr(time, "time", lambda: world.now)
    return world


@pytest.fixture(params=["before", "during", "0.9.0"])
def outdate(request: pytest.FixtureRequest, world: TestWorld) -> Outdate:
    """Returns a connection whose operation meets a change that its operator has not seen."""

    def connect(change: Callable[[], object]) -> WorldAdmin:
        if request.param == "during":
            return Racing(world, change)
        change()
        return OldWorkers(world) if request.param == "0.9.0" else operator(world)

    return connect


def through_browser(fields: dict[str, Any]) -> dict[str, Any]:
    def as_javascript(text: str) -> float:
        if text == "1.2345678901234567e+19":
            return 12345678901234567000
        return int(float(text)) if float(text).is_integer() else float(text)

    text = json.dumps(fields, default=json_default)
    return json.loads(text, parse_float=as_javascript, object_pairs_hook=lambda pairs: dict(pairs[::-1]))


# --- objects ---


def test_an_edit_does_not_erase_a_purchase(world: TestWorld, outdate: Outdate) -> None:
    ann = world.login("ann")
    admin = outdate(lambda: world.put(ann, ships=["skiff", "galleon"]))
    with pytest.raises(StateChanged, match=r'ships is now \["skiff", "galleon"\]'):
        put_object(admin, "user:ann", "player", {"ships": ["skiff", "cog"]}, based_on={"ships": ["skiff"]})
    assert get_object(admin, ann.oid).fields["ships"] == ["skiff", "galleon"]


def test_an_edit_does_not_recreate_an_object(world: TestWorld, outdate: Outdate) -> None:
    oid = world.create(Player)
    admin = outdate(lambda: delete_object(operator(world), oid))
    with pytest.raises(StateChanged, match="no longer there"):
        put_object(admin, oid, "player", {"gold": 1}, based_on={})
    with pytest.raises(NotFound):
        get_object(admin, oid)


def test_every_type_of_field_matches_what_a_browser_sends_back(world: TestWorld) -> None:
    ann, admin = world.login("ann"), operator(world)
    seen = through_browser(get_object(admin, ann.oid).fields | get_transients(admin, ann.oid).fields)
    assert seen.keys() == Player.__annotations__.keys()
    put_object(admin, ann.oid, "player", {"gold": 5}, based_on=seen)
    assert get_object(admin, ann.oid).fields["gold"] == 5


@pytest.mark.parametrize(
    "seen",
    [{"serial": 2**53 - 2}, {"extra": 1}, {"slots": {"1": 0.5}}, {"speed": 2}, {"mood": []}, {"dropped": 1}],
)
def test_a_small_difference_counts(world: TestWorld, seen: dict[str, Any]) -> None:
    with pytest.raises(StateChanged):
        put_object(operator(world), world.login("ann").oid, "player", {"gold": 5}, based_on=seen)


def test_a_sensitive_field_is_neither_quoted_nor_confirmed(world: TestWorld) -> None:
    ann = world.login("ann")
    for admin in operator(world), Racing(world, lambda: None):
        with pytest.raises(StateChanged, match=r'email is now "\(hidden\)"'):
            put_object(admin, ann.oid, "player", {}, based_on={"email": "ann@example.com"})


def test_a_fast_field_of_a_room_is_compared(world: TestWorld, outdate: Outdate) -> None:
    world.login("ann").join("table")
    first, second = ({"poses": {"ann": {"x": x}}} for x in (1, 2))
    put_object(operator(world), "table", "table", first, based_on={"poses": {}, "pot": 0})
    admin = outdate(lambda: put_object(operator(world), "table", "table", second))
    with pytest.raises(StateChanged, match=r"poses is now .*2"):
        put_object(admin, "table", "table", {"poses": {}}, based_on=first)


def test_an_entity_is_compared_wherever_it_is() -> None:
    world = TestWorld([realm(field(start=[(30, 10)])).plugin], 4)
    enter(world, "ann")
    admin = operator(world)
    (avatar,) = show_user(admin, "ann").avatars
    hero = get_object(admin, avatar.oid)
    put_object(admin, hero.oid, hero.kind, {"gold": 77}, based_on=through_browser(hero.fields))
    with pytest.raises(StateChanged, match="gold is now 77"):
        put_object(admin, hero.oid, hero.kind, {"gold": 5}, based_on={"gold": hero.fields["gold"]})


def test_a_new_field_is_shown_with_its_default_and_a_migrated_one_with_its_new_value() -> None:
    old, new = Plugin("game", "1"), Plugin("game", "2")

    @old.kind("player", user=True)
    class Before(Object):
        gold: int = 5

    @new.kind("player", user=True, schema=2)
    class After(Object):
        gold: int = 0
        level: int = 1

    @new.migrate(After, to=2)
    def to_cents(fields: dict[str, Any]) -> dict[str, Any]:
        return {"gold": fields["gold"] * 100}

    @new.migrate(After, to=1, down=True)
    def to_coins(fields: dict[str, Any]) -> dict[str, Any]:
        return {"gold": fields["gold"] // 100}

    world = TestWorld([old])
    oid = world.create(Before)
    world.use([new])
    admin = operator(world)
    shown = get_object(admin, oid)
    assert (shown.fields, shown.schema) == ({"gold": 500, "level": 1}, 2)
    put_object(admin, oid, "player", {"level": 2}, based_on=shown.fields)
    assert get_object(admin, oid).fields == {"gold": 500, "level": 2}


def test_the_command_takes_the_seen_values(world: TestWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    world.login("ann")
    monkeypatch.setattr(object_commands, "admin", lambda context: operator(world))
    line = ["user:ann", '{"gold": 5}', "--based-on", '{"gold": 100}']
    assert CliRunner().invoke(object_commands.put_command, line).exit_code == 0
    assert isinstance(CliRunner().invoke(object_commands.put_command, line).exception, StateChanged)


# --- rooms and reports ---


def test_a_room_that_has_gained_members_stays_open(world: TestWorld, outdate: Outdate) -> None:
    world.login("ann").join("table")
    admin = outdate(lambda: world.login("bob").join("table"))
    with pytest.raises(StateChanged, match="it has 2 members now"):
        close_room(admin, "table", based_on=1)
    assert get_room(admin, "table").members == 2
    assert close_room(operator(world), "table", based_on=3).members == 2


def test_an_unseen_report_is_not_dismissed(world: TestWorld, outdate: Outdate) -> None:
    world.login("ann")
    world.login("bob").call("chat.report", name="ann")
    admin = outdate(lambda: world.login("cat").call("chat.report", name="ann"))
    with pytest.raises(StateChanged, match="2"):
        dismiss_reports(admin, "ann", based_on=1)
    assert list_reports(admin).reports[0].count == 2
    assert dismiss_reports(operator(world), "ann", based_on=2).dismissed


# --- penalties ---


def active(world: TestWorld) -> list[Any]:
    return [to_document(row) for row in show_user(operator(world), "ann").penalties if row.is_active]


def seen_penalty(world: TestWorld) -> Any:
    return {name: active(world)[0][name] for name in ("until", "because", "by")}


@pytest.mark.parametrize("impose", [ban_user, mute_user])
def test_an_unseen_penalty_is_not_replaced(world: TestWorld, outdate: Outdate, impose: Any) -> None:
    world.login("ann")
    admin = outdate(lambda: impose(operator(world), "ann", because="cheating"))
    with pytest.raises(StateChanged):
        impose(admin, "ann", 1800, based_on=None)
    assert seen_penalty(world) == {"until": None, "because": "cheating", "by": "operator"}
    assert impose(operator(world), "ann", 1800, based_on=seen_penalty(world)).until


@pytest.mark.parametrize(("impose", "lift"), [(ban_user, unban_user), (mute_user, unmute_user)])
def test_an_unseen_penalty_is_not_lifted(world: TestWorld, outdate: Outdate, impose: Any, lift: Any) -> None:
    world.login("ann")
    impose(operator(world), "ann", 60.5)
    seen = seen_penalty(world)
    admin = outdate(lambda: impose(operator(world), "ann", 3600))
    with pytest.raises(StateChanged):
        lift(admin, "ann", based_on=seen)
    assert lift(operator(world), "ann", based_on=seen_penalty(world)).had
    with pytest.raises(StateChanged, match=r"has no \w+ now"):
        impose(operator(world), "ann", based_on=seen)


def test_an_expired_penalty_counts_as_none(world: TestWorld) -> None:
    world.login("ann")
    mute_user(operator(world), "ann", 5)
    world.advance(6)
    assert not mute_user(operator(world), "ann", 1, based_on=None).had


def test_no_part_changes_if_another_has_a_longer_penalty(monkeypatch: pytest.MonkeyPatch) -> None:
    other = Plugin("other", "1.0")
    Moderation(other, "guard")
    world = TestWorld([plugin, other])
    monkeypatch.setattr(time, "time", lambda: world.now)
    world.login("ann")
    world.login("mo", roles=["moderator"]).call("guard.mute", name="ann")
    with pytest.raises(ShortensPenalty):
        mute_user(operator(world), "ann", 60)
    assert len(active(world)) == 1
    mute_user(operator(world), "ann", 60, based_on=seen_penalty(world))
    assert [bool(row["until"]) for row in active(world)] == [True, True]


@pytest.mark.parametrize("command", [moderation_commands.ban_command, moderation_commands.mute_command])
@pytest.mark.parametrize(
    ("flags", "answer", "shortens"),
    [([], None, False), ([], "n", False), ([], "y", True), (["--yes"], None, True)],
)
def test_a_command_asks_before_it_shortens_a_penalty(
    world: TestWorld,
    monkeypatch: pytest.MonkeyPatch,
    command: Any,
    flags: list[str],
    answer: str | None,
    shortens: bool,
) -> None:
    world.login("ann")
    monkeypatch.setattr(moderation_commands, "admin", lambda context: operator(world))
    monkeypatch.setattr(confirmation, "at_terminal", lambda: answer is not None)
    for longer in ["--for", "1h"], ["--because", "cheating"]:
        assert CliRunner().invoke(command, ["ann", *longer]).exit_code == 0
    result = CliRunner().invoke(command, ["ann", "--for", "30m", *flags], input=answer)
    assert (result.exit_code == 0) == shortens == bool(seen_penalty(world)["until"])
    assert flags or "(cheating). Shorten it?" in f"{result.output}{result.exception}"


def test_neither_a_moderator_nor_the_game_shortens_a_penalty(world: TestWorld) -> None:
    ann, mo = world.login("ann"), world.login("mo", roles=["moderator"])
    ann.call("game.cheat", for_s=3600)
    first = seen_penalty(world)
    ann.call("game.cheat", for_s=10)
    assert mo.call("chat.mute", name="ann", minutes=1)["code"] == "shortens"
    assert seen_penalty(world) == first
    assert mo.call("chat.mute", name="ann", minutes=0)["had"]
    assert mo.call("chat.mute", name="ann", minutes=1)["status"] == 0
