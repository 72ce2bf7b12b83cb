"""The vocabulary that `ctx.objects.query` and `ctx.objects.search` share."""

from __future__ import annotations

from typing import Any, Final

from partition.objects.search.orders import UNORDERED, key_of

EQUALS, STARTS = "", "starts"
OPERATORS: Final = (EQUALS, STARTS, "<", "<=", ">", ">=")


def split_condition(condition: str) -> tuple[str, str]:
    """Return the path and the operator of a key of `where`. Raises ValueError."""
    path = condition.partition(" ")[0].rstrip("<>=!")
    operator = condition.removeprefix(path).strip()
    if operator not in OPERATORS:
        raise ValueError(
            f"invalid condition {condition!r}: write {path!r}, alone or with <, <=, >, >= or starts"
        )
    return path, operator


def check_operand(condition: str, operator: str, plain: Any) -> None:
    """Raise ValueError if a value does not suit its operator."""
    if operator == STARTS and not isinstance(plain, str):
        raise ValueError(f"{condition!r} needs a string; for no prefix, leave it out")
    if operator != EQUALS and key_of(plain, 0)[0] == UNORDERED:
        raise ValueError(f"{condition!r} needs a number, a string or bytes; for no bound, leave it out")


def split_order(order_by: str) -> tuple[str, bool]:
    """Return the path in `order_by`, and whether the order is descending. Raises TypeError."""
    if not isinstance(order_by, str):
        raise TypeError(f'`order_by` must name one field, such as "price" or "-price", not {order_by!r}')
    return order_by.removeprefix("-"), order_by.startswith("-")
