"""Errors for values that a field cannot store."""

from __future__ import annotations

from typing import Any

import pytest

from partition.features.sync.rewind import Rewound
from partition.objects.schema.fields import field_type


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ((1, 2), "'z': a tuple cannot be stored; convert it with list(…)"),
        ({"a": [0, {1}]}, "'z': 'a': item 1: a set cannot be stored; convert it with list(…)"),
        (Rewound(), "'z': the result of ctx.rewind cannot be stored; convert it with dict(…)"),
        (float("nan"), "'z': must be a finite number"),
    ],
)
def test_an_invalid_value_is_named_with_its_place(value: Any, message: str) -> None:
    with pytest.raises(ValueError) as raised:
        field_type(dict[str, Any]).check({"z": value})
    assert str(raised.value) == message


def test_an_oversized_integer_in_a_union_is_refused_for_its_size() -> None:
    with pytest.raises(ValueError, match="must be integer or None, not an integer beyond"):
        field_type(int | None).check(2**53)


@pytest.mark.parametrize("unit", ["x", b"x"])
def test_a_string_that_no_object_can_hold_is_refused_by_its_length(unit: str | bytes) -> None:
    with pytest.raises(ValueError, match="has a length of 1048577"):
        field_type(type(unit)).check(unit * 1048577)
