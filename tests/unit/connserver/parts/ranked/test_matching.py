"""The matching algorithm, compared with exhaustive search."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import combinations
from random import Random

import pytest

from connserver.parts.ranked.matching import Party, Pool


def lineups(parties: Sequence[Party], teams: int, size: int) -> Iterator[list[Sequence[Party]]]:
    if not teams:
        yield []
        return
    for team in (team for count in range(1, size + 1) for team in combinations(parties, count)):
        if sum(party.size for party in team) == size:
            rest = [party for party in parties if party not in team]
            yield from ([team, *others] for others in lineups(rest, teams - 1, size))


def gap(teams: Sequence[Sequence[Party]]) -> float:
    strengths = [sum(party.rating * party.size for party in team) for team in teams]
    return max(strengths) - min(strengths)


def accepts(anchor: Party, party: Party) -> bool:
    return abs(anchor.rating - party.rating) <= anchor.window


@pytest.mark.slow(after=1)
@pytest.mark.parametrize(("teams", "size"), [(2, 1), (4, 1), (2, 3), (3, 4), (2, 5), (3, 5)])
def test_matches_are_valid_balanced_and_never_missed(teams: int, size: int) -> None:
    for seed in range(200):
        random = Random(seed)
        largest = random.randint(1, size)
        waiting = [
            Party(
                random.randrange(40),
                random.random(),
                random.randint(1, largest),
                random.randrange(40),
                ticket,
            )
            for ticket in range(random.randint(4, 10))
        ]
        for match in Pool(waiting, teams, size).matches():
            parties = [party for team in match for party in team]
            assert [sum(party.size for party in team) for team in match] == [size] * teams
            assert any(all(accepts(anchor, party) for party in parties) for anchor in parties)
            assert teams > 2 or gap(match) == min(map(gap, lineups(parties, teams, size)))
            for party in parties:
                waiting.remove(party)
        for anchor in waiting if sum(party.size for party in waiting) >= teams * size else ():
            nearby = [party for party in waiting if accepts(anchor, party)]
            assert not any(anchor in lineup[0] for lineup in lineups(nearby, teams, size)), seed


def test_the_longest_waiting_player_gets_the_nearest_opponent() -> None:
    parties = [Party(rating, since, 1, 100, since) for since, rating in enumerate([50, 0, 71, 70])]
    assert next(Pool(parties, 2, 1).matches()) == [[parties[0]], [parties[3]]]


def spread(teams: Sequence[Sequence[Party]]) -> float:
    parties = [party for team in teams for party in team]
    return max(party.highest for party in parties) - min(party.lowest for party in parties)


@pytest.mark.parametrize(("teams", "size"), [(2, 1), (3, 1), (2, 2), (2, 3)])
def test_max_gap_holds_for_all_players_and_hides_no_match(teams: int, size: int) -> None:
    for seed in range(150):
        random = Random(seed)
        waiting = []
        for ticket in range(8):
            floor = random.randrange(10)
            levels = [floor + random.randrange(5) for _ in range(random.randint(1, size))]
            mean = sum(levels) / len(levels)
            waiting.append(Party(mean, random.random(), len(levels), 99, ticket, min(levels), max(levels)))
        for match in Pool(waiting, teams, size, max_gap=4).matches():
            assert spread(match) <= 4, seed
            for party in (party for team in match for party in team):
                waiting.remove(party)
        assert all(spread(lineup) > 4 for lineup in lineups(waiting, teams, size)), seed
