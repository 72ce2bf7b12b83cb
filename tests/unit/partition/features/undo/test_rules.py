"""The rule by which a change is merged with later changes of the same object."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from partition.features.undo.reversal import Conflict, MergeRules, reversed_in
from partition.features.undo.steps import Expectation, Step, context_of

RULES = MergeRules(frozenset({"gold", "bag", "bank", "spells", "stats.kills"}), sets=frozenset({"spells"}))
MAPS = st.fixed_dictionaries(
    {
        "gold": st.integers(0, 50),
        "bag": st.lists(st.sampled_from("abc"), max_size=6),
        "bank": st.dictionaries(st.sampled_from("xyz"), st.integers(0, 9)),
        "zone": st.sampled_from("12"),
    }
)


def states(**histories: tuple[Any, Any, Any]) -> list[dict[str, Any]]:
    """Turn each field's values (before, after, present) into the first arguments of `reversed_in`."""
    return [{name: values[index] for name, values in histories.items()} for index in (2, 1, 0)]


@pytest.mark.slow
@given(MAPS, MAPS, MAPS)
def test_only_the_difference_is_reversed(before: Any, after: Any, present: Any) -> None:
    try:
        result = reversed_in(present, after, before, RULES)
    except Conflict:
        return
    assert result is not None
    assert result["gold"] - present["gold"] == before["gold"] - after["gold"]
    for thing in "abc":
        count = result["bag"].count(thing) - present["bag"].count(thing)
        assert count == before["bag"].count(thing) - after["bag"].count(thing)


@pytest.mark.parametrize(
    ("histories", "expected"),
    [
        ({"gold": (115, 615, 1315), "zone": ("a", "a", "b")}, {"gold": 815, "zone": "b"}),
        ({"gold": (700, 200, 900), "ship": ("skiff", "barge", "barge")}, {"gold": 1400, "ship": "skiff"}),
        ({"bank": ({"ore": 1}, {"ore": 5}, {"ore": 6, "gem": 1})}, {"bank": {"ore": 2, "gem": 1}}),
        (
            {"bag": (["b"], ["b", "gem"], ["gem", "a"]), "seen_at": (1.0, 1.0, 9.0), "level": (0, 0, 0)},
            {"bag": ["a"], "seen_at": 9.0, "level": 0},
        ),
        ({"bag": ([7], [7, 9], [7, 9, 3])}, {"bag": [7, 3]}),
        ({"bag": ([], [{"id": 1}], [{"id": 1}, {"id": 2}])}, {"bag": [{"id": 2}]}),
        ({"bag": ({"a": {"n": 1}}, {}, {"b": {"n": 2}})}, {"bag": {"b": {"n": 2}, "a": {"n": 1}}}),
        ({"spells": (["a", "c"], ["c"], ["c", "d"])}, {"spells": ["a", "c", "d"]}),
        ({"stats": ({"kills": 1}, {"kills": 5}, {"kills": 6})}, {"stats": {"kills": 2}}),
    ],
)
def test_counters_are_merged(histories: Any, expected: Any) -> None:
    assert reversed_in(*states(**histories), RULES) == expected


@pytest.mark.parametrize(
    ("histories", "reason"),
    [
        ({"gold": (20, 50, 3)}, "has only 3 gold, not 30"),
        ({"bag": (["b"], ["b", "a"], ["b"])}, "no longer has 'a' in bag"),
        ({"slots": ({}, {"a": 1}, {"a": 2})}, "has a different slots.a now"),
        ({"bag": ({}, {"a": 1}, {})}, "has only 0 bag.a, not 1"),
        ({"bag": ({"a": {"n": 1}}, {"a": {"n": 2}}, {"a": {"n": 3}})}, "has a different bag.a now"),
        ({"coins": (1, 5, 6)}, "has a different coins now"),
        ({"inventory": ({"hand": 101}, {"hand": 5}, {"hand": 205})}, "has a different inventory.hand now"),
        ({"prices": ({"gold": 1}, {"gold": 5}, {"gold": 6})}, "has a different prices.gold now"),
        ({"offers": ({"gem": 5}, {}, {"ore": 2})}, "has a different offers.ore now"),
        ({"spells": (["a", "b"], ["a"], ["a", "b"])}, "has 'b' in spells again"),
        ({"owner": ("ann", "bob", "cy")}, "has a different owner now"),
        ({"best": (10, 50, 70)}, "has a different best now"),
        ({"seen_at": (10.0, 50.0, 70.0)}, "has a different seen_at now"),
        ({"stars": ([3], [3, 1], [3, 1, 2])}, "has a different stars now"),
        ({"order": (["a", "c"], ["a", "b", "c"], ["a", "b", "c", "d"])}, "has a different order now"),
        (
            {"hp": (90, 90, 140), "max_hp": (100, 150, 150)},
            "has a different hp now, which may depend on max_hp",
        ),
    ],
)
def test_anything_else_is_a_conflict(histories: Any, reason: str) -> None:
    with pytest.raises(Conflict, match=f"^{reason}"):
        reversed_in(*states(**histories), RULES)


@pytest.mark.parametrize(
    ("present", "after", "before", "reason"),
    [
        (None, {"gold": 1}, {"gold": 2}, "no longer exists"),
        ({"gold": 1}, {"gold": 2}, None, "was changed"),
        ({"gold": 1}, None, {"gold": 1}, "exists again"),
    ],
)
def test_creation_and_deletion_are_never_merged(present: Any, after: Any, before: Any, reason: str) -> None:
    with pytest.raises(Conflict, match=reason):
        reversed_in(present, after, before, RULES)


@pytest.mark.parametrize(
    ("bags", "result"),
    [
        (({"a": 5}, {}, {"a": 1}), {"a": 6}),
        (({}, {"a": 5}, {"a": 6}), {"a": 1}),
        (({"a": 5}, {"a": 2}, {}), {"a": 3}),
    ],
)
def test_a_missing_entry_of_a_map_of_counters_is_zero(bags: Any, result: Any) -> None:
    assert reversed_in(*states(bag=bags), RULES) == {"bag": result}


def test_a_volatile_value_is_overwritten_but_no_other() -> None:
    planned, target = {"stats": {"hunger": 5, "mood": 1}}, {"stats": {"hunger": 0, "mood": 1}}
    expectation = Expectation(planned, target, {"age": 1}, False, {})
    step = Step(planned, target, frozenset(), expectation, [["stats", "hunger"], ["age"]])
    assert step.apply({"stats": {"hunger": 7, "mood": 1}, "age": 2}, RULES) == {**target, "age": 2}
    with pytest.raises(Conflict, match="mood"):
        step.apply({"stats": {"hunger": 7, "mood": 2}, "age": 2}, RULES)


@pytest.mark.parametrize(
    ("histories", "names", "expected"),
    [
        ({"wood": (10, 50, 70)}, ("wood",), {"wood": 30}),
        ({"pets": ([], ["a"], ["a", "b"])}, ("pets",), {"pets": ["b"]}),
        ({"ores": ({"tin": 1}, {"tin": 5}, {"tin": 6})}, ("ores.tin",), {"ores": {"tin": 2}}),
        ({"ores": ({"; ls": 1}, {"; ls": 5}, {"; ls": 6})}, ("ores",), {"ores": {"; ls": 2}}),
        ({"ores": ({}, {"tin": 5}, {"tin": 5, "zinc": 1})}, ("ores",), {"ores": {"zinc": 1}}),
        ({"ship": ("a", "b", "b"), "xp": (1, 1, 2)}, ("xp",), {"ship": "a", "xp": 2}),
    ],
)
def test_a_conflict_names_the_counters_that_resolve_it(histories: Any, names: Any, expected: Any) -> None:
    with pytest.raises(Conflict) as conflict:
        reversed_in(*states(**histories), RULES)
    assert conflict.value.counters == names
    assert reversed_in(*states(**histories), MergeRules(frozenset(names))) == expected


@pytest.mark.parametrize("ships", [(["a"], ["a", "b"], ["a", "b"]), ({}, {"b": "yacht"}, {"b": "yacht"})])
def test_only_the_operator_takes_out_an_item_that_a_later_change_may_refer_to(ships: Any) -> None:
    histories = states(ships=ships, ship=("a", "a", "b"))
    declared = MergeRules(declared=frozenset({"ships"}))
    with pytest.raises(Conflict, match="has a different ship now, which may refer to ships") as conflict:
        reversed_in(*histories, declared)
    named = declared._replace(named=frozenset(conflict.value.counters))
    assert reversed_in(*histories, named) == {"ships": ships[0], "ship": "b"}


def test_a_conflict_does_not_quote_a_sensitive_field() -> None:
    with pytest.raises(Conflict, match=r"^has a different keys now$"):
        reversed_in(*states(keys=([], ["k1"], ["k2"])), MergeRules(sensitive=frozenset({"keys"})))


def test_a_large_field_is_checked_by_its_digest() -> None:
    planned = {"phase": "playing", "log": ["move"] * 500}
    context = context_of(planned, ["phase"])
    assert len(context["log"]) == 16
    expectation = Expectation({"phase": "playing"}, {"phase": "lobby"}, context, False, {})
    expectation.check(planned, RULES)
    with pytest.raises(Conflict, match="has a different log now"):
        expectation.check({**planned, "log": ["move"] * 501}, RULES)
