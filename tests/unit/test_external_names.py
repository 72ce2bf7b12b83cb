"""Names that operators, their scripts and stored data depend on do not disappear."""

from __future__ import annotations

from tests.compatibility.external_names import Name, attribute_sets, missing, recorded


def test_attributes_that_become_keys_keep_their_names() -> None:
    classes = set(attribute_sets())
    gone = [str(line) for line in recorded("attributes") if not any(line.members <= each for each in classes)]
    assert not gone, f"no class has these attributes any more, which `asdict` exposes: {gone}"


def test_a_name_can_gain_members_but_not_lose_them() -> None:
    line = Name("worker.lost", frozenset({"group"}))
    assert not missing([line], [Name("worker.lost", frozenset({"group", "pid"}))])
    assert missing([line], [Name("worker.lost"), Name("worker.gone", line.members)]) == ["worker.lost: group"]
