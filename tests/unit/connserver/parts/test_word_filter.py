"""`visible_text` and `WordFilter`: disguises are seen through, and ordinary text is left alone."""

from __future__ import annotations

import random
import re
from typing import Any
from unicodedata import normalize

import pytest

from connserver import Plugin
from connserver.parts import Chat, Profiles, WordFilter
from connserver.parts.visible_text import visible_text
from connserver.testing import TestWorld
from tests.support.docs import DOCS
from tests.support.tracing import count_lines

WORDS = WordFilter(
    ["ass", "hell", "shit", "penis", "whore", "god", "cop", "bilge rat", "drat*", "*dolt*", "coño",
     "дурак", "笨蛋", "바보", "कमीना", "احمق"]
)  # fmt: skip

ORDINARY = {
    "family": "👨\u200d👩\u200d👧 👩🏽\u200d🚀 🏳\ufe0f\u200d🌈 ❤\ufe0f\u200d🔥 ☺\ufe0e",
    "keycap and flags": "1\ufe0f\u20e3 🇩🇪 🏴\U000e0067\U000e0062\U000e0077\U000e006c\U000e0073\U000e007f",
    "persian": "می\u200cخواهم کتاب\u200cها",
    "hindi": "क्\u200dष और क्\u200cष नमस्ते",
    "malayalam": "അവന്\u200d വന്നു",
    "sinhala": "ශ්\u200dරී ලංකා",
    "bengali": "র\u200d্যাব",
    "thai": "ที่นี่น้ำ",
    "tibetan": "ཧྐྵྨླྺྼྻྂ",
    "burmese": "ကျွန်ုပ်",
    "hebrew": "שָׁלוֹם C++\u200e עולם",
    "vietnamese": "Tiếng Việt rất đẹp",
    "japanese": "葛\U000e0100城 がんばって\u3000ね",
    "mongolian": "ᠮᠣᠩᠭ\u180bᠣᠯ",
    "french": "Ça va\u202f? L'été, ½ prix",
    "russian": "сор и мой",
    "embedded": "a classic assassin from Scunthorpe says hello to the quadratic shiitake",
    "adjacent": "the pen is good; he'll ask who're the top 5 hit songs, and he's hit",
    "numbers": "455 gold, 4 5 5, a cono",
}


@pytest.mark.parametrize("text", ORDINARY.values(), ids=ORDINARY)
def test_ordinary_text_is_unchanged(text: str) -> None:
    assert visible_text(text) == normalize("NFC", text)
    assert WORDS.mask(text) == text


@pytest.mark.parametrize(
    "hidden",
    [*"\u200b\u200c\u200d\u200e\u00ad\u2060\ufeff\ufe0f\u034f\u3164\u180e\U000e0041", "\u200b\u200d"],
)
def test_hidden_characters_are_removed(hidden: str) -> None:
    assert visible_text(f"dr{hidden}at") == "drat"
    assert visible_text(f"ду{hidden}рак שלום") == "дурак שלום"
    assert visible_text(f"{hidden} \u2800\u0301{hidden}") == ""


@pytest.mark.parametrize(
    "text", ["yes,exactly", "Yes...EXACTLY", "yes/ex", "Dr.Atkins", "but I think", "as-ex"]
)
def test_a_wildcard_does_not_join_neighbouring_words(text: str) -> None:
    assert WordFilter(["*sex*", "drat*", "*tit*"]).mask(text) == text


@pytest.mark.parametrize("text", ["se.x", "s.e.xy", "uni-s e x", "unisexual", "f-words"])
def test_a_wildcard_still_sees_through_punctuation(text: str) -> None:
    assert WordFilter(["*sex*", "f-word*"]).matches(text)


def test_stacks_of_combining_marks_are_cut() -> None:
    accents = "".join(map(chr, range(0x310, 0x340)))
    assert len(visible_text(f"x{accents}")) == len(visible_text("x" + "\u200d".join(accents))) == 5
    assert visible_text("ก" + "้" * 100) == "ก้้"
    assert visible_text("क" + "ं\u200d" * 100).count("ं") == 2


@pytest.mark.parametrize(
    "word",
    [
        "SHIT", "sh1t", "$h!t", "5hit", "s.h.i.t", "s h i t", "s!h!i!t", "sh_it", "shiiiiit",
        "ｓｈｉｔ", "𝓼𝓱𝓲𝓽", "ⓢⓗⓘⓣ", "🆂🅷🅸🆃", "shït", "s\u0336h\u0336i\u0336t\u0336",
        "sh\u0e49it", "sh\u200bit", "ѕhіt", "a55", "assss", "bilgerat", "Bilge  Rat", "b.1.l.g.e r4t",
        "dratted", "megadolts", "COÑO", "ДУРАК", "дypaк", "笨 蛋", "바보", "कमी\u200dना", "اَحـــمق",
    ],
)  # fmt: skip
def test_disguised_words_are_masked(word: str) -> None:
    assert WORDS.mask(f"you {word}, really") == "you ****, really"
    assert WORDS.matches(word)


@pytest.mark.parametrize(
    ("text", "masked"),
    [
        ("shit! hell's bells", "****! ****'s bells"),
        ("你是笨蛋吗", "你是****吗"),
        ("BigShitLord99", "Big****Lord99"),
        ("hell99", "****99"),
        ("'shit'", "'****'"),
    ],
)
def test_only_the_blocked_word_is_masked(text: str, masked: str) -> None:
    assert WORDS.mask(text) == masked


@pytest.mark.parametrize("words", ["drat", {"en": ["drat"]}, [7], [b"drat"], ["x" * 257], ['  "drat",\n']])
def test_an_unusable_list_is_rejected(words: Any) -> None:
    with pytest.raises(ValueError, match="blocked word"):
        WordFilter(words)


def test_turkish_capitals_match_both_lists() -> None:
    words = WordFilter(["k\u0131l", "sil"], allowed_words=["s\u0131l"])
    assert words.mask("KIL kil SIL sil") == "**** kil SIL ****"


def test_half_width_kana_and_small_capitals_are_the_same_letters() -> None:
    words = WordFilter(["バカ", "ﾌﾞｽ", "dolt"])
    assert words.mask("ﾊﾞｶ ブス ᴅᴏʟᴛ ﾊｶ フス") == "**** **** **** ﾊｶ フス"


def test_the_lines_of_a_file_load_as_they_are() -> None:
    words = WordFilter(["\ufeff*dolt*\r\n", "\r\n", "", " drat;\r\n", "\u200b", "sot"])
    assert words.mask("megadolts, drat, sot and others") == "****, ****, **** and others"


def test_comments_are_not_entries() -> None:
    words = WordFilter(["\ufeff# English\n", "#\r\n", "####", '# as in "drat",', "dolt*\t# en - a fool"])
    assert words.mask("#1 in # English, dolts and a fool") == "#1 in # English, **** and a fool"


@pytest.mark.parametrize(
    ("entry", "listed", "ordinary"),
    [
        ("a$$", "A$$", "a sword for $5"),
        ("$ot", "$0t", "the ot tower"),
        ("du(*", "du(", "a duel in the dungeon"),
        ("@$$", "@$$", "@ann has $$"),
        ("18+", "18+", "18 gold, 118+ gems, 18 + 3"),
        ("69", "69", "1690 gold"),
        ("a55", "A55", "455 gold, 4.55, 4 5 5"),
        ("ass", "a55", "back in 45s or 4.5s, a 5-5 game, a 5/5 item"),
        ("s0b", "50b", "508 hp for $0.8"),
        ("*t1t*", "71t", "717 xp, 17170"),
        ("#dolt", "#dolt", "dolt #1"),
        ("s.o.b.", "S.O.B.", "a sob."),
        ("d*lt", "d*lt", "dlt"),
        ("d***", "d***", "dance"),
        ("*", "*", "anything"),
        ("h e l l", "h e l l", "he'll"),
        ("💩", "💩💩💩", "🍦"),
        ("🖕", "🖕🏽", "👍🏽"),
        ("\U0001faff", "\U0001faff", "\U0001fafe"),
        ("ano", "ÁNO", "año, an\u0303o"),
        ("sike", "s1ke", "şike"),
        ("奶", "奶", "牛奶 奶粉"),
        ("グロ", "グロ", "グローブ マグロ"),
    ],
)
def test_an_entry_masks_what_it_lists_and_no_ordinary_text(entry: str, listed: str, ordinary: str) -> None:
    words = WordFilter([entry])
    assert words.mask(f"so, {listed}! {ordinary}") == f"so, ****! {ordinary}"


def test_a_wildcard_lets_one_chinese_character_match_in_compounds() -> None:
    assert WordFilter(["*猪*"]).mask("你是猪吗") == "你是****吗"


@pytest.mark.parametrize(
    ("text", "masked"),
    [
        ("Dratchell, drat", "Dratchell, ****"),
        ("dr4tchell dratchellll dratchells", "**** **** ****"),
        ("Old Sot, you sot", "Old Sot, you ****"),
        ("as asss", "as ****"),
        ("pate pâté", "pate ****"),
        ("野猪人 猪人", "野猪人 ****"),
    ],
)
def test_allowed_words_protect_only_themselves(text: str, masked: str) -> None:
    allowed = ["dratchell", "old sot", "as", "pate", "野猪人"]
    words = WordFilter(["drat*", "sot", "ass", "pâté", "猪人"], allowed_words=allowed)
    assert words.mask(text) == masked


def test_the_parts_take_allowed_words() -> None:
    plugin = Plugin("game", "1")
    Chat(plugin, "chat", blocked_words=["drat*"], allowed_words=["dratchell"])
    Profiles(plugin, "profile", blocked_words=["drat*"], allowed_words=["dratchell"])
    ann = TestWorld([plugin]).login("ann")
    assert ann.call("profile.set", name="Dratchell")["name"] == "Dratchell"
    ann.join("chat")
    line = ann.call("chat.say", room="chat", text="dratchell, drat")["line"]
    assert ann.shared("chat")["lines"][line]["text"] == "dratchell, ****"


def executed_lines(text: str) -> int:
    return count_lines(lambda: WORDS.mask(visible_text(text)), within="")


@pytest.mark.parametrize("unit", ["!", "s ", "$h!", "dolt", "1|", "a\u0301", "\u200d", "\ufdfa", "笨"])
def test_the_work_is_proportional_to_the_length(unit: str) -> None:
    assert executed_lines("b" + unit * 400) < 4.5 * executed_lines("b" + unit * 100)


def test_random_text_is_cleaned_and_masked_consistently() -> None:
    rng = random.Random(1)
    alphabet = "".join(ORDINARY.values()) + "\u200b\u200d\u0301\u202e\x00'!$ shit" * 20
    for _ in range(1000):
        text = visible_text("".join(rng.choices(alphabet, k=rng.randrange(30))))
        assert "\u200b" not in text and "\u202e" not in text and "\x00" not in text
        assert (WORDS.mask(text) != text) == WORDS.matches(text)


def test_an_entry_matches_itself_whatever_else_is_listed() -> None:
    rng = random.Random(1)
    separators = ["", " ", "-", "--", ".", "_", "+", "'", "$", "🙂"]
    for _ in range(300):
        pieces = ([rng.choice(separators) + rng.choice(["gold", "shop", "7"]) for _ in "123"] for _ in "1234")
        entries = ["buy" + "".join(each) for each in pieces]
        assert all(map(WordFilter(entries).matches, entries)), entries


def test_the_table_in_the_documentation_is_true() -> None:
    page = (DOCS / "reference/chat.md").read_text(encoding="utf-8")
    rows = re.findall(
        r"^\| `(\*?dolt\*?|bilge rat|a\$\$|ano|奶|グロ)` \|(.*)\|(.*)\|$", page, flags=re.MULTILINE
    )
    assert len(rows) == 8
    for entry, matching, others in rows:
        words = WordFilter([entry])
        assert all(map(words.matches, re.findall("`(.*?)`", matching))), entry
        assert not any(map(words.matches, re.findall("`(.*?)`", others))), entry
