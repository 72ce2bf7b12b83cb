"""Validation and Unicode normalization of user and room names, and the names that tools rely on.

Unicode can represent é as one character or as e followed by a combining accent, and which one a client sends
depends on its keyboard and operating system. New users are stored in the composed form (NFC). Earlier
releases stored names as they were typed.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final, Literal
from unicodedata import bidirectional, category, combining, normalize
from unicodedata import name as unicode_name
from zlib import crc32

from connserver.limits import USER_NAME_CHARS

LEGACY_NAME_CHARS: Final = 64
"""Maximum length of a name in earlier releases, which did not normalize names."""

MAX_NORMALIZED_CHARS: Final = 4 * USER_NAME_CHARS
_NON_ASCII: Final = re.compile(r"[^\x00-\x7f]+")

BENCH_ROOM_PREFIX: Final = "bench-"
DRILL_ROOM_PREFIX: Final = "drill-"
"""The prefixes of the rooms of `cs-cluster bench` and `cs-cluster drill`, which any client may join."""

JUDGE: Final = "judge-player"
FIND_REMNANT: Final = "find-remnant"
JUDGE_REMNANT: Final = "judge-remnant"
DISMISS: Final = "dismiss-player"
LIST_REPORTS: Final = "list-reports"
"""The suffixes by which `cs-cluster user ban` finds the methods of `connserver.parts.Moderation`. They are
not valid identifiers, so they cannot collide with a plugin's functions.
"""
CONDUCT: Final = "conduct"
"""The suffix of the Moderation kind that accompanies a user object and holds the player's mutes and bans."""
TOMBSTONE: Final = "tombstone"
"""The suffix of the Moderation kind on which `FIND_REMNANT` runs. It is named after a deleted user's object
ID.
"""
TAKE_ACCOUNT_NAME: Final = "take-name"
ASSIGN_ACCOUNT_NAME: Final = "assign-name"
RESET_PASSWORD: Final = "reset"
ACCOUNT_NAME_KIND: Final = "name"
"""The suffixes of the methods and the kind by which `cs-cluster user` finds `connserver.parts.Accounts`."""

GUEST_PREFIX: Final = "player-"
"""The start of login names that are derived from a device key."""
TEMPORARY_GUEST_PREFIX: Final = "guest-"
"""The start of the names of users who log in without a name or key, and are deleted when they leave."""

_EMOJI_BLOCKS: Final = re.compile("[\U0001f600-\U0001faff]")
"""Where Unicode adds emoji. Phones have them before Python does, which takes them for unprintable."""
_JOINERS: Final = re.compile("[\u200c\u200d]")
_NON_JOINER: Final = "\u200c"
_VIRAMA: Final = 9
"""The combining class of the sign that removes a vowel in scripts of India. A joiner beside it changes the
letter."""

_INVISIBLE: Final = re.compile(
    r"""
    [\u200c\u200d]                                    # joiners, if they do not change their neighbours
    | (?<![\u00a9\u00ae\u203c\u2049\u2122\u2139\u2194-\u21aa\u231a-\u23fa\u24c2\u25aa-\u27bf\u2934\u2935
           \u2b05-\u2b55\u3030\u303d\u3297\u3299\U0001f000-\U0001faff])
      (?<![0-9\#*](?=\ufe0f\u20e3)) \ufe0f            # it makes emoji of these symbols and digits
    | [\ufe00-\ufe0e\U000e0100-\U000e01ef]            # other variants, which most fonts do not have
    | (?<![\u1820-\u18aa]) [\u180b-\u180d\u180f]      # variants of Mongolian letters
    | [\u034f\u115f\u1160\u17b4\u17b5\u2800\u3164\uffa0\U00013441\U00013442\U00016fe4\U0001d159]  # blanks
    | (?<=\ )\                                        # web pages show several spaces as one
    """,
    re.VERBOSE,
)
"""Characters that are invisible although `str.isprintable` accepts them."""


def composed(name: str) -> str:
    """Return the NFC form, in which room names are stored and sent. It can be up to three times as long."""
    return _normalize("NFC", name)


def _normalize(form: Literal["NFC", "NFD", "NFKC"], name: str) -> str:
    """Normalize a name. This takes quadratic time, so a string too long to be a name is left as it is."""
    return name if len(name) > MAX_NORMALIZED_CHARS or name.isascii() else normalize(form, name)


def folded(name: str) -> str:
    """The form in which account names are stored and compared: `Ann` and `ann` are the same."""
    return _normalize("NFKC", name.strip()).casefold()


def search_form(text: str) -> str:
    """The form in which names are searched: without case, accents and variants such as full-width letters.

    Each character is converted on its own, so the time is linear, and a substring stays a substring.
    """
    return _NON_ASCII.sub(lambda match: "".join(map(_character_search_form, match[0])), text).lower()


@lru_cache(maxsize=8_192)
def _character_search_form(character: str) -> str:
    decomposed = normalize("NFKD", normalize("NFKD", character).casefold())
    return "".join(part for part in decomposed if not combining(part)).replace("\u0131", "i")  # dotless i


def default_display_name(login: str) -> str:
    """Return the name under which `connserver.parts.Profiles` shows a player who has not chosen one."""
    return f"Guest {crc32(login.encode()) % 10_000:04}" if login.startswith(GUEST_PREFIX) else login


def name_forms(name: str) -> list[str]:
    """Return the forms under which a user may be stored, in lookup order. A new user gets the last one."""
    if name.isascii():
        return [name]
    stored, decomposed = composed(name), _normalize("NFD", name)
    if stored == decomposed or len(decomposed) > LEGACY_NAME_CHARS:
        return [name, stored] if name != stored else [name]
    return [*dict.fromkeys((name, decomposed)), stored]


def user_name_problem(name: str) -> str:
    """Why this cannot be the name of a user, or "". It must be fit for logs and displays."""
    if not 0 < len(name) <= USER_NAME_CHARS or not is_displayable(name):
        return f"a user name must have 1 to {USER_NAME_CHARS} printable characters"
    return "" if name == name.strip() else "a user name must not begin or end with white space"


def new_user_problem(name: str) -> str:
    """Why no user with this name can be created, or "". `name` is the last of its `name_forms`."""
    if len(name) > USER_NAME_CHARS:
        return (
            f"the name of a new user must have at most {USER_NAME_CHARS} characters, also after NFC "
            "normalization"
        )
    invisible = invisible_in(name)
    return f"the name of a new user must not have the invisible character {invisible}" if invisible else ""


def is_displayable(name: str) -> bool:
    """Whether all characters are printable, or joiners, which some scripts and emoji need."""
    return name.isprintable() or all(_is_printable(char) or _JOINERS.match(char) for char in name)


def _is_printable(character: str) -> bool:
    return character.isprintable() or _EMOJI_BLOCKS.match(character) is not None


def describe_character(character: str) -> str:
    """Name a character in a refusal, as in "U+200B ZERO WIDTH SPACE"."""
    return f"U+{ord(character):04X} {unicode_name(character, '')}".rstrip()


def without_invisible(word: str) -> str:
    """Remove the characters that are not printable or have no shape of their own."""
    printable = "".join(filter(_is_printable, word))
    return _INVISIBLE.sub("", printable.replace("\ufe0f", ""))


def invisible_in(name: str) -> str:
    """Describe the first invisible character of a name, such as "U+FE0F VARIATION SELECTOR-16", or return "".

    Such a character would let a new user impersonate another. Users created by earlier releases can have
    them.
    """
    for match in () if name.isascii() and "  " not in name else _INVISIBLE.finditer(name):
        if not (_JOINERS.match(match[0]) and _affects_neighbours(match)):
            return "a second space in a row" if match[0] == " " else describe_character(match[0])
    return ""


def _affects_neighbours(match: re.Match[str]) -> bool:
    """Whether a joiner changes how its neighbours look."""
    before, after = match.string[: match.start()][-1:], match.string[match.end() :][:1]
    if not before or (not after and match[0] == _NON_JOINER):
        return False
    if combining(before) == _VIRAMA or (after and combining(after) == _VIRAMA):
        return True
    if match[0] == _NON_JOINER:
        return bidirectional(before) in ("AL", "NSM") and bidirectional(after) == "AL"
    is_emoji = category(before) in ("So", "Sk", "Cn") or before == "\ufe0f"
    return is_emoji and after != "" and category(after) in ("So", "Sm", "Cn")
