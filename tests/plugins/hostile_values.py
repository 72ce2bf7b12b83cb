"""The most expensive and the most unusual values of each type that a gateway accepts."""

from __future__ import annotations

from base64 import urlsafe_b64encode
from typing import Any, Final, assert_never

from connserver.limits import KEY_CHARS, LARGEST_INTEGER, ROOM_NAME_CHARS, Limits
from connserver.protocol.annotations import (
    Choice,
    ListOf,
    MapOf,
    OneOf,
    Primitive,
    Record,
    TupleOf,
    Type,
    Unknown,
)

LIMITS: Final = Limits()
SPACE: Final = LIMITS.message_bytes - 1_000
"""The size of one value in bytes, which leaves room in a message for its other fields."""

SHORT_LENGTHS: Final = (24, ROOM_NAME_CHARS, 300)
"""Lengths that pass typical checks: of a name, of a room name or password, and of a chat message."""


def accents(length: int) -> str:
    """Combining marks in the wrong order, which Unicode normalization sorts in quadratic time."""
    return "a" + "\u0301" * (length // 2 - 1) + "\u0316" * (length // 2)


def _token(header: bytes, claims: bytes) -> str:
    return ".".join(urlsafe_b64encode(part).rstrip(b"=").decode() for part in (header, claims, b"signature"))


TEXTS: Final = (
    "",
    " ",
    "\u200b",
    "\r\n\t",
    "\u202e\U0010ffff",
    "²٣",  # digits for `str.isdigit`, but not all for `int`
    ":",
    "user:",
    "{0}%s<b>",
    "9" * 5_000,  # more digits than `int` converts
    "a" * SPACE,
    " " * SPACE + "a",
    accents(SPACE // 2),
    "\ufdfa" * (SPACE // 3),  # NFKC makes 18 characters of each
    _token(b'{"alg":"ES256"}', b"[" * 20_000),
    *(accents(length) for length in SHORT_LENGTHS),
    *("\ufb2c" * length for length in SHORT_LENGTHS),  # even NFC makes three characters of each
    *("b" + "!" * (length - 1) for length in SHORT_LENGTHS),  # separators, which word filters skip
)
INTEGERS: Final = (0, -1, 1_000_003, LARGEST_INTEGER, -LARGEST_INTEGER)
NUMBERS: Final = (0.0, -1.0, 5e-324, 1e15, 1.7e308, -1.7e308)
REFERENCES: Final = ("0000000000000000", "ffffffffffffffff", "0:1", "user:", "user:" + "a" * SPACE)


def _nested(levels: int) -> Any:
    return [_nested(levels - 1)] if levels else 0


def _under_long_keys(value: Any, levels: int) -> Any:
    """Code that builds the path of each value copies these keys for each of them."""
    return {"k" * KEY_CHARS: _under_long_keys(value, levels - 1)} if levels else value


ANYTHING: Final = (
    None,
    True,
    1.7e308,
    LARGEST_INTEGER,
    b"\xff",
    "",
    accents(SPACE // 2),
    [[]] * (SPACE // 3),
    {"": {}},
    _under_long_keys([0] * (SPACE // 4), LIMITS.nesting_levels - 2),
    _nested(LIMITS.nesting_levels - 1),
)

_WORDS: Final[dict[str, tuple[Any, ...]]] = {
    "text": TEXTS,
    "integer": INTEGERS,
    "number": NUMBERS,
    "boolean": (True, False),
    "bytes": (b"", b"\xff" * SPACE),
    "null": (None,),
    "any": ANYTHING,
    "reference": REFERENCES,
    "id": REFERENCES,
}


def hostile_values(type_: Type, plausible: Any = None) -> list[Any]:
    """Values of this type. Containers are built around a `plausible` one, to get past the first checks."""
    match type_:
        case Primitive(name):
            return [*_WORDS[name], *_at_bounds(type_)]
        case Choice(values):
            return list(values)
        case OneOf(options):
            return [value for option in options for value in hostile_values(option, plausible)]
        case ListOf(item) | TupleOf((item,), repeats=True):
            items = hostile_values(item)
            usual = plausible[0] if isinstance(plausible, list) and plausible else items[0]
            return [[], [usual] * (SPACE // (len(repr(usual)) + 1)), *([value] for value in items)]
        case TupleOf(items):
            return [list(values) for values in zip(*map(hostile_values, items), strict=False)]
        case MapOf(item):
            items = hostile_values(item)
            keys = list(plausible) if isinstance(plausible, dict) and plausible else ["a"]
            full = {f"{number:02}".ljust(KEY_CHARS, "k"): items[0] for number in range(LIMITS.fields)}
            return [{}, {"": items[0]}, full, *(dict.fromkeys(keys, value) for value in items)]
        case Record(_, members):
            usual = plausible or {member.name: hostile_values(member.type)[0] for member in members}
            return [
                {**usual, member.name: value}
                for member in members
                for value in hostile_values(member.type, usual.get(member.name))
            ]
        case Unknown():
            raise AssertionError(f"no message can carry {type_}")
        case _:
            assert_never(type_)


def _at_bounds(word: Primitive) -> list[Any]:
    """The most expensive values that declared `Bounds` allow."""
    if word.bounds is None:
        return []
    length = word.bounds.max_length if word.name == "text" else None
    texts = [accents(length), "\ufb2c" * length, "b" + "!" * (length - 1)] if length else []
    return [*texts, *(limit for limit in (word.bounds.min, word.bounds.max) if limit is not None)]
