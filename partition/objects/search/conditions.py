"""The vocabulary that `ctx.objects.query` and `ctx.objects.search` share."""

from __future__ import annotations

from collections.abc import Collection, Set
from typing import Any, Final

from connserver.errors import ClientError
from connserver.limits import SEARCH_OPERANDS, SEARCH_WORDS_CHARS
from connserver.protocol.titles import words_of
from partition.objects.schema.field_paths import WORDS, FieldPath
from partition.objects.search.orders import UNORDERED, key_of

EQUALS, STARTS = "", "starts"
DIFFERS, IN, HAS = "!=", "in", "has"
BOUNDS: Final = ("<", "<=", ">", ">=")
OPERATORS: Final = (EQUALS, DIFFERS, IN, HAS, STARTS, *BOUNDS)


def split_condition(condition: str) -> tuple[str, str]:
    """Return the path and the operator of a key of `where`. Raises ValueError."""
    path = condition.partition(" ")[0].rstrip("<>=!")
    operator = condition.removeprefix(path).strip()
    if operator not in OPERATORS:
        raise ValueError(
            f"invalid condition {condition!r}: write {path!r}, alone or with {', '.join(OPERATORS[1:])}"
        )
    return path, operator


def operands_of(path: FieldPath, condition: str, operator: str, given: Any) -> list[Any]:
    """Return a condition's plain values. One of them must fit for `in`, and all for the other operators.

    Raises ClientError if there are too many, and ValueError if they or the field do not suit the operator.
    """
    if operator == IN:
        if not isinstance(given, list | tuple | Set):
            raise ValueError(f"{condition!r} needs a list or a set, not a {type(given).__name__}")
        return [path.plain(each) for each in _limited(given)]
    if path.computed == WORDS and operator in (HAS, STARTS):
        if not isinstance(given, str):
            raise ValueError(f"{condition!r} needs a string, which can have several words")
        return _limited(words_of(given[:SEARCH_WORDS_CHARS]))
    if operator == HAS:
        if path.item_type is None:
            raise ValueError(
                f"{condition!r} needs a field that is a set, a list or a dict; for the words of a string, "
                f"add `.{WORDS}` to its name"
            )
        items = given if isinstance(given, list | Set) else [given]
        return [path.plain_item(each) for each in _limited(items)]
    plain = path.plain(given)
    check_operand(condition, operator, plain)
    return [plain]


def _limited(operands: Collection[Any]) -> list[Any]:
    if len(operands) > SEARCH_OPERANDS:
        raise ClientError("bad_argument", f"a condition can have at most {SEARCH_OPERANDS} values or words")
    return list(operands)


def check_operand(condition: str, operator: str, plain: Any) -> None:
    """Raise ValueError if a value does not suit its operator."""
    if operator == STARTS and not isinstance(plain, str):
        raise ValueError(f"{condition!r} needs a string; for no prefix, leave it out")
    if operator in BOUNDS and key_of(plain, 0)[0] == UNORDERED:
        raise ValueError(f"{condition!r} needs a number, a string or bytes; for no bound, leave it out")


def split_order(order_by: str) -> tuple[str, bool]:
    """Return the path in `order_by`, and whether the order is descending. Raises TypeError."""
    if not isinstance(order_by, str):
        raise TypeError(f'`order_by` must name one field, such as "price" or "-price", not {order_by!r}')
    return order_by.removeprefix("-"), order_by.startswith("-")
