"""Which group moves next: few copies, an even spread, and never fewer copies than before."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest

from gossip.consensus.protocol import ReplicaNodes
from gossip.placement.moves import REPLICAS, all_moves, next_move
from gossip.placement.placement import compute

ID = "0123456789abcdef"
NAMES = tuple(f"n{number}" for number in range(1, 10))


def spread(groups: list[ReplicaNodes], nodes: tuple[str, ...]) -> int:
    """By how much the numbers of groups on the nodes differ."""
    held = Counter(name for present in groups for name in present)
    return max(held[name] for name in nodes) - min(held[name] for name in nodes)


def fewest_copies(groups: list[ReplicaNodes], nodes: tuple[str, ...]) -> int:
    """How many copies any even spread over these nodes needs: what the nodes lack at least."""
    held = sorted((sum(name in present for present in groups) for name in nodes), reverse=True)
    least, more = divmod(len(groups) * REPLICAS, len(nodes))
    return sum(max(0, least + (index < more) - have) for index, have in enumerate(held))


def settle(groups: list[ReplicaNodes], nodes: tuple[str, ...], away: frozenset[str] = frozenset()) -> int:
    """Make all moves; returns the number of copies."""
    copies = 0
    for group, chosen in all_moves(list(groups), nodes, set(nodes) - away):
        assert set(chosen) != set(groups[group]), "a move changes something"
        assert len(chosen) == len(set(chosen)) == (REPLICAS if len(nodes) >= REPLICAS else 1)
        added = set(chosen) - set(groups[group])
        assert set(chosen) <= set(nodes) and not added & away
        assert copies + len(added) <= len(groups) * REPLICAS, "it goes on for ever"
        copies += len(added)
        groups[group] = chosen
    return copies


@pytest.mark.slow(after=56)
@pytest.mark.parametrize("seed", range(200))
def test_rebalancing_converges_after_any_change_of_nodes(seed: int) -> None:
    random = Random(seed)
    nodes = tuple(random.sample(NAMES, random.choice((1, 3, 4, 5))))
    groups = list(compute("demo", ID, nodes, random.choice((1, 2, 4, 7, 16))).groups)
    for _ in range(6):
        nodes = tuple(random.sample(NAMES, random.randint(1, len(NAMES))))
        kept = [tuple(name for name in present if name in nodes) for present in groups]
        fewest = fewest_copies(kept, nodes)
        copies = settle(groups, nodes)
        assert next_move(groups, nodes, nodes) is None
        if len(nodes) < REPLICAS:
            assert len(set(groups)) == 1, "all groups are on one node"
        else:
            assert spread(groups, nodes) <= 1
            assert copies <= fewest + 2, "no more copies than needed, but for the order of the groups"


def test_the_fourth_node_takes_its_share_and_leads_a_group() -> None:
    groups = list(compute("demo", ID, NAMES[:3], 4).groups)
    assert settle(groups, NAMES[:4]) == 3
    assert Counter(present[0] for present in groups) == dict.fromkeys(NAMES[:4], 1)


def test_a_replacement_takes_what_the_lost_node_had_and_nothing_else_moves() -> None:
    before = compute("demo", ID, NAMES[:4], 8).groups
    groups = list(before)
    settle(groups, ("n1", "n2", "n4", "n9"))
    assert [{"n3" if name == "n9" else name for name in present} for present in groups] == [
        set(present) for present in before
    ]


def test_from_one_node_to_three_and_back() -> None:
    groups: list[ReplicaNodes] = [("n1",)] * 4
    assert next_move(groups, NAMES[:2], NAMES) is None, "a second node gets nothing"
    assert next_move(groups, NAMES[:3], NAMES[:2]) is None, "one of the three is away"
    assert settle(groups, NAMES[:3]) == 8
    assert max(Counter(present[0] for present in groups).values()) == 2
    assert settle(groups, ("n1", "n3")) == 0
    assert groups == [("n1",)] * 4
    assert settle(groups, ("n3",)) == 4


def test_a_node_that_is_away_keeps_its_groups_and_gets_none() -> None:
    groups = list(compute("demo", ID, NAMES[:4], 4).groups)
    assert next_move(groups, NAMES[:4], NAMES[:3]) is None
    assert next_move(groups, NAMES[:5], NAMES[:4]) is None
    assert next_move([NAMES[:3]], ("n1", "n2", "n4"), ("n1", "n2")) is None, "n3 leaves; only n4 could help"


def test_groups_of_a_lost_node_move_before_others() -> None:
    groups: list[ReplicaNodes] = [("n1", "n2", "n3")] * 3 + [("n1", "n2", "n8")]
    move = next_move(groups, ("n1", "n2", "n3", "n4"), NAMES)
    assert move is not None and move[0] == 3
