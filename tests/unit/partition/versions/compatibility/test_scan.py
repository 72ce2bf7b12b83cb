"""What a scan reads, remembers and says."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from connserver.testing import TestWorld
from partition.versions.compatibility.values import GroupValues
from tests.support.updates import refusal, update, version

GAME = """
class Finish(StrEnum):
    PLAIN = auto()
    FOIL = auto()
@dataclass
class Card:
    finish: Finish
    xp: Annotated[int, Meta(le=99)] = 0
@plugin.kind("player", user=True)
class Player(Object):
    cards: list[Card] = shared([])
    gold: int = 0
@plugin.internal
def deliver(ctx, me: Player, card: Card):
    me.cards.append(card)
@plugin.method("game.buy")
def buy(ctx, me: Player, finish: Finish) -> Card:
    me.cards.append(card := Card(finish, 5))
    ctx.timer("gift").set(deliver, after_s=60, card=card)
    return card
"""
WITHOUT_FOIL = GAME.replace("    FOIL = auto()\n", "")


def played(source=GAME):
    world = TestWorld([version(source).plugin])
    for name, finish in ("ann", "plain"), ("bob", "foil"):
        world.login(name).call("game.buy", finish=finish)
    return world


def with_field(field):
    return GAME.replace("    gold: int = 0\n", f"    gold: int = 0\n    {field}\n")


@pytest.mark.parametrize(
    "edit",
    [
        ("FOIL = auto()", "FOIL = auto(); GOLD = auto()"),
        ("le=99)] = 0", "le=999)] = 0; seen: bool = False"),
        ("gold: int = 0", "gold: float | None = 0; gems: int = 0"),
        ("card: Card)", "card: Card | None, note: str = '')"),
    ],
)
def test_a_change_that_only_widens_reads_and_says_nothing(edit):
    world = played()
    with patch.object(GroupValues, "_item", side_effect=AssertionError):
        assert update(world, GAME.replace(*edit)) == ""


def test_harm_is_counted_with_an_example_and_the_line_to_add():
    remedy = 'add plugin.migrate(Finish, renamed={"FOIL": "OTHER MEMBER"}), or dropped=["FOIL"] to delete it.'
    timers, objects, _ = refusal(played(), WITHOUT_FOIL).splitlines()
    assert "game.deliver cannot run 1 timer" in timers and timers.endswith(f"{remedy} Example: user bob.")
    assert "makes 1 player object unreadable" in objects and f"{remedy} Example: user bob" in objects


def test_the_consent_to_deletions_is_none_to_harm():
    world = played()
    assert refusal(world, WITHOUT_FOIL, delete_data=True)
    assert not refusal(world, WITHOUT_FOIL, allow_harm=True)


def test_a_field_that_returns_with_another_type_is_tested():
    world = played(with_field("title: str = 'sir'"))
    assert "title is no longer declared" in update(world, GAME)
    update(world, GAME)
    assert "Player.title changes from str to int" in refusal(world, with_field("title: int = 0"))
    assert not refusal(world, with_field("title: str = 'sir'"))


def test_a_plugin_that_returns_is_compared_with_the_detached_version():
    numbered = GAME.replace("StrEnum", "Enum")
    world = TestWorld([version(numbered).plugin])
    world.login("ann").call("game.buy", finish=1)
    with pytest.warns(UserWarning, match="without a handler"):
        world.use([])
    assert "PLAIN is read as NEW" in refusal(world, numbered.replace("PLAIN =", "NEW = auto(); PLAIN ="))


def test_an_earlier_migration_is_tested_again_while_objects_await_it():
    second = (
        GAME.replace("user=True", "user=True, schema=2") + "@plugin.migrate(Player, to=2)\ndef up(fields): "
    )
    world = played()
    update(world, second + "return fields")
    assert "cannot read 2 player objects" in refusal(world, second + "return fields['typo']")


def test_no_message_quotes_a_sensitive_value():
    world = played(with_field("key: str = sensitive('hunter2')"))
    message = refusal(world, with_field("key: int = 0"))
    assert "Player.key changes from str to int" in message and "hunter2" not in message


def test_a_declared_rename_is_reported_for_what_clients_receive():
    said = update(played(), GAME.replace("xp:", "level:"), "plugin.migrate(Card, renamed={'xp': 'level'})")
    assert "misread the kind player, because Card.xp" in said and "the reply of game.buy" in said


def test_an_input_that_runs_just_before_the_switch_is_tested():
    room = """
    @plugin.room("table")
    class Table(RoomObject):
        finish: dict[str, Finish] = shared({}, fast=True)
        @method("table.polish", fast=True)
        def polish(self, ctx, member: Member): self.finish["top"] = Finish("foil")
        @every(hz=1)
        def tick(self, ctx): ...
    """
    world = TestWorld([version(GAME, room).plugin])
    ann = world.login("ann")
    ann.input("table.polish", room=ann.join("table"))
    assert "the current values of finish do not fit" in refusal(world, WITHOUT_FOIL, room)
