"""Names as people type them: invisible characters, and the forms of one name."""

from __future__ import annotations

import pytest

from connserver.protocol.names import invisible_in, is_displayable, name_forms


@pytest.mark.parametrize(
    "name",
    [
        "ann",
        "ann smith",
        "می\u200cخواهم",
        "ශ්\u200dරී",
        "ന്\u200d",
        "র\u200c্য",
        "👩\u200d🎨",
        "❤\ufe0f\u200d🔥",
        "👩🏽\u200d🚀 Ann",
        "🏴\u200d☠\ufe0f",
        "⭐\ufe0f",
        "1\ufe0f\u20e3",
    ],
)
def test_invisible_characters_are_allowed_where_they_affect_rendering(name: str) -> None:
    assert is_displayable(name) and not invisible_in(name)


@pytest.mark.parametrize(
    "name",
    [
        "an\u200dn",
        "\u200dann",
        "ann\u200c",
        "محمد\u200c",
        "مح\u200dمد",
        "👩\u200d\u200d🎨",
        "é\u200d",
        "愛\u200d愛",
        "ann\ufe0f",
        "ann!\ufe0f",
        "❤\ufe0f\ufe0f",
        "愛\U000e0100",
        "ann\u3164",
        "ann\u2800",
        "a\u034fnn",
        "\ufe0fann",
        "한\u1160",
        "ann  smith",
    ],
)
def test_invisible_characters_cannot_make_two_names_look_alike(name: str) -> None:
    assert invisible_in(name)


def test_the_invisible_character_is_named() -> None:
    assert invisible_in("ann\ufe0f") == "U+FE0F VARIATION SELECTOR-16"
    assert not is_displayable("a\u202eb") and is_displayable("an\u200dn"), "older users can have joiners"


def test_a_new_user_gets_the_composed_form_after_the_others_were_looked_up() -> None:
    composed, decomposed = "\u00e9va", "e\u0301va"
    assert name_forms("ann") == ["ann"] and name_forms("日本") == ["日本"]
    assert name_forms(composed) == [composed, decomposed, composed]
    assert name_forms(decomposed) == [decomposed, composed]
    assert name_forms("한" * 40) == ["한" * 40], (
        "earlier releases had no name of that length in the other form"
    )
