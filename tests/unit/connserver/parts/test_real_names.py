"""Names in many scripts and with recent emoji work, and a refusal names the character."""

from __future__ import annotations

import pytest

from connserver import Plugin, Refused, name_key
from connserver.cluster.feature_levels import KNOWN, OLDEST
from connserver.parts import Profiles
from connserver.parts.passwords import checked_name
from connserver.testing import TestWorld

FUTURE = "\U0001faff"
"""Reserved for an emoji that no Python knows yet."""
WALES = "🏴\U000e0067\U000e0062\U000e0077\U000e006c\U000e0073\U000e007f"
NAMES = ["蓮", "O", f"Kit {FUTURE}", FUTURE, f"🧑\u200d{FUTURE}", "👩🏽\u200d🚀", "علی\u200cرضا", "ශ්\u200dරී"]
DISPLAY_NAMES = [*NAMES, f"Dai {WALES}", "葛\U000e0100城", "രാജ്\u200c", "ᠬᠠᠷ\u180eᠠ"]


@pytest.fixture
def world() -> TestWorld:
    plugin = Plugin("game", "1")
    Profiles(plugin, "profile", unique=True, searchable=True)
    return TestWorld([plugin])


@pytest.mark.parametrize("name", DISPLAY_NAMES)
def test_a_real_name_is_accepted_and_unique(world: TestWorld, name: str) -> None:
    assert world.login("ann").call("profile.set", name=name)["name"] == name
    bob = world.login("bob")
    assert bob.call("profile.set", name=name)["code"] == "taken"
    assert "ann" in [item["user"] for item in bob.call("profile.search", prefix=name)["items"]]


def test_a_future_emoji_is_part_of_the_key() -> None:
    assert name_key(f"Kit {FUTURE}") == f"kit {FUTURE}"


@pytest.mark.parametrize(
    ("name", "character"),
    [
        ("An\u200bn", "U+200B ZERO WIDTH SPACE"),
        ("An\u200dn", "U+200D"),
        ("Ann\u202e", "U+202E"),
        ("Ann\uf8ff", "U+F8FF"),
        ("Ann\u0378", "U+0378"),
        ("\u0301", "U+0301"),
        ("\u0410nn", "U+0430 CYRILLIC SMALL LETTER A"),
    ],
)
def test_a_refusal_names_the_character(world: TestWorld, name: str, character: str) -> None:
    reply = world.login("ann").call("profile.set", name=name)
    assert reply["code"] == "bad_name" and character in reply["reason"]


@pytest.mark.parametrize("name", NAMES)
def test_a_real_name_can_be_an_accounts(name: str) -> None:
    assert checked_name(name, KNOWN) == name.casefold()


@pytest.mark.parametrize("character", ["\u200b", "\u200d"])
def test_the_refusal_of_an_account_name_names_the_character(character: str) -> None:
    with pytest.raises(Refused, match=f"U.{ord(character):04X}"):
        checked_name(f"an{character}n", KNOWN)


def test_a_short_account_name_waits_until_every_node_can_sign_it_in() -> None:
    with pytest.raises(Refused, match="3 to 64"):
        checked_name("Li", OLDEST)
