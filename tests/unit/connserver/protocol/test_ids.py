"""Ids: conversion to PostgreSQL's bigint, ranges of groups, text forms and named objects."""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from connserver.protocol.ids import (
    FIRST_NAMED_LOCAL,
    LOCALS,
    MAX_GROUPS,
    PARTITIONS,
    Groups,
    even_groups,
    format_oid,
    from_bigint,
    local_of,
    named_id,
    object_id,
    parse_oid,
    partition_of,
    to_bigint,
)

CORNERS = [
    (partition, local) for partition in (0, 1, 32767, 32768, 65535) for local in (0, 1, 2**47, 2**48 - 1)
]


@pytest.mark.parametrize(("partition", "local"), CORNERS)
def test_extreme_ids_survive_the_signed_mapping(partition: int, local: int) -> None:
    oid = object_id(partition, local)
    signed = to_bigint(oid)
    assert -(2**63) <= signed < 2**63
    assert from_bigint(signed) == oid
    assert (partition_of(oid), local_of(oid)) == (partition, local)
    assert (signed < 0) == (partition >= 32768)


@given(st.integers(0, 2**64 - 1))
def test_every_id_survives_every_form(oid: int) -> None:
    assert from_bigint(to_bigint(oid)) == oid
    assert parse_oid(format_oid(oid)) == oid
    assert parse_oid(f"{partition_of(oid)}:{local_of(oid)}") == oid


@given(st.integers(1, MAX_GROUPS), st.data())
def test_groups_cover_every_partition_once(groups: int, data: st.DataObject) -> None:
    partition = data.draw(st.integers(0, PARTITIONS - 1))
    group = even_groups(groups).of(object_id(partition, 0))
    first, last = even_groups(groups).partitions(group)
    assert first <= partition <= last
    assert even_groups(groups).partitions(0)[0] == 0
    assert even_groups(groups).partitions(groups - 1)[1] == PARTITIONS - 1


def test_the_ranges_of_three_groups_have_no_gaps() -> None:
    ranges = [even_groups(3).partitions(group) for group in range(3)]
    assert all(before[1] + 1 == after[0] for before, after in pairwise(ranges))


def test_group_numbers_need_not_follow_partition_order() -> None:
    groups = Groups((0, 40_000, 20_000))
    assert [groups.partitions(group) for group in groups] == [(0, 19_999), (40_000, 65_535), (20_000, 39_999)]
    assert groups.in_order == (0, 2, 1)
    edges = (0, 19_999, 20_000, 39_999, 40_000, 65_535)
    assert [groups.of(object_id(partition, LOCALS - 1)) for partition in edges] == [0, 0, 2, 2, 1, 1]


@pytest.mark.parametrize("firsts", [(), (1, 2), (0, 5, 5), (0, PARTITIONS)])
def test_every_partition_has_one_group(firsts: tuple[int, ...]) -> None:
    with pytest.raises(ValueError, match="cannot begin"):
        Groups(firsts)


@pytest.mark.parametrize("text", ["", "12", "x" * 16, "1:", ":1", "65536:0", f"0:{LOCALS}", "-1:0", "1:1\n"])
def test_an_invalid_id_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"partition|local"):
        parse_oid(text)


def test_named_ids_are_stable_and_distinct_from_allocated_ones() -> None:
    assert named_id("user", "alice") != named_id("room", "alice")
    assert local_of(named_id("user", "alice")) >= FIRST_NAMED_LOCAL
    assert format_oid(named_id("user", "alice")) == "18add81557ac04f7"  # kept in archives: never changes
