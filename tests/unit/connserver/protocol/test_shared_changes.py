"""Deltas of shared state: a client that applies them has exactly the server's state."""

from __future__ import annotations

import copy
import itertools

import pytest
from hypothesis import given, strategies

from connserver.protocol.shared_changes import MergedDelta, apply, difference
from tests.support.values import exactly

NAMES = strategies.sampled_from(["a", "b", "c", "d"])
VALUES = strategies.recursive(
    strategies.sampled_from([None, True, False, 0, 1, 1.0, "x", ""]),
    lambda inner: strategies.lists(inner, max_size=4) | strategies.dictionaries(NAMES, inner, max_size=3),
    max_leaves=12,
)
STATES = strategies.dictionaries(NAMES, VALUES, max_size=4)


@pytest.mark.slow
@given(STATES, STATES)
def test_applying_a_delta_gives_the_new_state(old: dict, new: dict) -> None:
    client, kept = copy.deepcopy(old), copy.deepcopy(new)
    change = difference(old, new)
    apply(client, copy.deepcopy(change))
    assert exactly(client) == exactly(new) == exactly(kept)
    assert bool(change) == (exactly(old) != exactly(new))
    assert difference(new, copy.deepcopy(new)) == {}


@pytest.mark.slow
@given(strategies.lists(STATES, min_size=2, max_size=5))
def test_a_merged_delta_has_the_effect_of_its_parts(states: list[dict]) -> None:
    combined = MergedDelta()
    for old, new in itertools.pairwise(states):
        following = difference(old, new, splice=False)
        kept = copy.deepcopy(following)
        combined.add(following)
        assert following == kept
    client = copy.deepcopy(states[0])
    apply(client, combined.difference)
    assert exactly(client) == exactly(states[-1])


@pytest.mark.parametrize(
    ("old", "new", "change"),
    [
        (
            {"p": {"ann": {"x": 1, "y": 2}}},
            {"p": {"ann": {"x": 5, "y": 2}}},
            {"set": {"p": {"ann": {"x": 5}}}},
        ),
        ({"p": {"ann": 1, "bob": 2}}, {"p": {"bob": 2}}, {"gone": [["p", "ann"]]}),
        ({"l": [1, 2, 3]}, {"l": [1, 9, 3]}, {"splice": [[["l"], 1, 1, [9]]]}),
        ({"l": [1, 2]}, {"l": [1, 2, 3]}, {"splice": [[["l"], 2, 0, [3]]]}),
        ({}, {"a": {"b": [1]}}, {"set": {"a": {"b": [1]}}}),
    ],
)
def test_a_delta_contains_only_what_changed(old: dict, new: dict, change: dict) -> None:
    assert difference(old, new) == change


@pytest.mark.parametrize(
    "change", [{"gone": [[], 5, ["x", "y"]]}, {"set": 5}, {"splice": [[["n"], 0, 1, []], []]}]
)
def test_a_delta_that_does_not_match_the_state_is_ignored(change: dict) -> None:
    state = {"n": 1}
    apply(state, change)
    assert state == {"n": 1}
