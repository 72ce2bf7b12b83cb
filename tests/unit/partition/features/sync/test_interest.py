"""A tick examines only the affected viewers. `test_volatile_values` checks what they receive."""

from __future__ import annotations

from partition.features.sync.interest import InterestTracker


def looked_at(sight: InterestTracker[int]) -> list[int]:
    """The viewers that a tick looks at."""
    sight.begin()
    due = list(sight.due())
    for session in due:
        sight.take_delta(session)
    sight.end()
    sight.check_invariants()
    return due


def test_only_viewers_near_a_change_are_examined() -> None:
    sight = InterestTracker[int]()
    for number in range(100):
        sight.put(number, (number * 100.0, 0.0))
        sight.set_view(number, (number * 100.0, 0.0, 300.0 if number == 50 else 10.0))
    assert looked_at(sight) == list(range(100))
    assert looked_at(sight) == []
    sight.put(48, (9000.0, 5.0))
    assert looked_at(sight) == [48, 50, 90]  # those that had it, and one that sees it now
    sight.drop(90)
    sight.set_view(7, (0.0, 0.0, 10.0))
    assert looked_at(sight) == [7, 90]
    for number in (0, 20, 30, 40):  # so many that the viewers are looked up in a grid
        sight.put(number, (number * 100.0, 1.0))
    assert looked_at(sight) == [0, 7, 20, 30, 40]


def test_a_view_that_moves_to_an_empty_area_loses_its_entries() -> None:
    sight = InterestTracker[int]()
    sight.put(1, (0.0, 0.0))
    sight.set_view(7, (0.0, 0.0, 10.0))
    looked_at(sight)
    sight.set_view(7, (100.0, 0.0, 10.0))
    sight.begin()
    assert sight.take_delta(7).left == {1}
