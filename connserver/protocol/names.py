"""Names that people type: which characters they can have, and when two of them are the same.

Unicode can write é as one character or as e with an accent, and which one a client sends depends on its
keyboard and system. New users get the first form (NFC). Earlier releases kept names as they were typed.
"""

from __future__ import annotations

import re
from typing import Final, Literal
from unicodedata import bidirectional, category, combining, normalize
from unicodedata import name as unicode_name

from connserver.limits import USER_NAME_CHARS

EARLIER_CHARS: Final = 64
"""Length of the names of earlier releases, which kept both forms."""

NORMALIZED_CHARS: Final = 4 * USER_NAME_CHARS

BENCH_ROOMS: Final = "bench-"
DRILL_ROOMS: Final = "drill-"
"""Names of the rooms of `cs-cluster bench` and `drill` begin so. All clients can enter these."""

JUDGE: Final = "judge-player"
FIND_REMNANT: Final = "find-remnant"
JUDGE_REMNANT: Final = "judge-remnant"
DISMISS: Final = "dismiss-player"
LIST_REPORTS: Final = "list-reports"
"""Methods of `connserver.parts.Moderation` end so. By that `cs-cluster user ban` finds them in a cluster: no
function of a plugin can have such a name."""
CONDUCT: Final = "conduct"
"""And its kind of object beside the user object, which has the mutes and bans of a player."""
TOMBSTONE: Final = "tombstone"
"""Its kind on which `FIND_REMNANT` runs, named by the ID of the deleted user object."""
TAKE_ACCOUNT_NAME: Final = "take-name"
RESET_PASSWORD: Final = "reset"
ACCOUNT_NAME_KIND: Final = "name"
"""The suffixes of the methods and the kind by which `cs-cluster user` finds `connserver.parts.Accounts`."""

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
    | [\u034f\u115f\u1160\u17b4\u17b5\u2800\u3164\uffa0\U00016fe4\U0001d159]  # blank letters and signs
    | (?<=\ )\                                        # web pages show several spaces as one
    """,
    re.VERBOSE,
)
"""Characters that nobody sees, although `str.isprintable` accepts them."""


def composed(name: str) -> str:
    """The form in which names of rooms are stored and sent. It can be three times as long."""
    return _normalized("NFC", name)


def _normalized(form: Literal["NFC", "NFD", "NFKC"], name: str) -> str:
    """Normalization takes quadratic time, so a text that is too long for any name stays as it is."""
    return name if len(name) > NORMALIZED_CHARS or name.isascii() else normalize(form, name)


def folded(name: str) -> str:
    """The form in which account names are stored and compared: `Ann` and `ann` are the same."""
    return _normalized("NFKC", name.strip()).casefold()


def forms_of(name: str) -> list[str]:
    """The forms under which a user can be stored, in the order in which to look; a new one gets the last."""
    if name.isascii():
        return [name]
    stored, decomposed = composed(name), _normalized("NFD", name)
    if stored == decomposed or len(decomposed) > EARLIER_CHARS:
        return [name, stored] if name != stored else [name]
    return [*dict.fromkeys((name, decomposed)), stored]


def user_name_problem(name: str) -> str:
    """Why this cannot be the name of a user, or "". It must be fit for logs and displays."""
    if not 0 < len(name) <= USER_NAME_CHARS or not is_displayable(name):
        return f"a user name must have 1 to {USER_NAME_CHARS} printable characters"
    return "" if name == name.strip() else "a user name must not begin or end with white space"


def new_user_problem(name: str) -> str:
    """Why no user with this name can be created, or "". `name` is the last of its `forms_of`."""
    if len(name) > USER_NAME_CHARS:
        return f"the name of a new user must have at most {USER_NAME_CHARS} characters, also in the form NFC"
    invisible = invisible_in(name)
    return f"the name of a new user must not have the invisible character {invisible}" if invisible else ""


def is_displayable(name: str) -> bool:
    """Whether all characters are printable, or joiners, which some scripts and emoji need."""
    return name.isprintable() or _JOINERS.sub("", name).isprintable()


def invisible_in(name: str) -> str:
    """The first character of a name that nobody sees, such as "U+FE0F VARIATION SELECTOR-16", or "".

    With it the name of a new user would look like that of another one. Users of earlier releases can have
    such names.
    """
    for found in () if name.isascii() and "  " not in name else _INVISIBLE.finditer(name):
        if not (_JOINERS.match(found[0]) and _joins(found)):
            return f"U+{ord(found[0]):04X} {unicode_name(found[0], '')}".rstrip()
    return ""


def _joins(found: re.Match[str]) -> bool:
    """Whether a joiner changes how its neighbours look."""
    before, after = found.string[: found.start()][-1:], found.string[found.end() :][:1]
    if not before or (not after and found[0] == _NON_JOINER):
        return False
    if combining(before) == _VIRAMA or (after and combining(after) == _VIRAMA):
        return True
    if found[0] == _NON_JOINER:
        return bidirectional(before) in ("AL", "NSM") and bidirectional(after) == "AL"
    is_emoji = category(before) in ("So", "Sk") or before == "\ufe0f"
    return is_emoji and after != "" and category(after) in ("So", "Sm")
