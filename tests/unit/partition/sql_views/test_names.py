"""Kinds and fields get distinct SQL identifiers that need no quotes."""

import re

from hypothesis import given
from hypothesis import strategies as st

from partition.sql_views.names import RESERVED, sql_names


def test_names_change_only_as_far_as_necessary() -> None:
    names = sql_names(["gold", "Gold", "order", "week-board", "maxHp", "oid_"], ["oid"])
    assert re.fullmatch("gold_[0-9a-f]{8}", names.pop("Gold"))
    assert names == {
        "gold": "gold",
        "order": "order_",
        "week-board": "week_board",
        "maxHp": "maxhp",
        "oid_": "oid_",
    }


@given(
    st.sets(
        st.sampled_from(["Oid", "user", "user_", "User", "a-b", "a_b", "x" * 64, "x" * 63, "x" * 63 + "y"])
    )
)
def test_identifiers_are_distinct_and_valid(names: set[str]) -> None:
    chosen = sql_names(names, ["oid"])
    assert chosen.keys() == names and len(set(chosen.values()) - RESERVED - {"oid"}) == len(names)
    assert all(re.fullmatch("[a-z][a-z0-9_]{0,62}", identifier) for identifier in chosen.values())
