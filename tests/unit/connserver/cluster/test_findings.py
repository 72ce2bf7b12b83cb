"""Findings are added up, and are understood by the previous release."""

import msgspec
import pytest

from connserver.cluster.findings import Finding, merged, unaccepted


@pytest.mark.parametrize("partial_group", [0, 1])
@pytest.mark.parametrize(
    ("count", "amount"), [(0, "an unknown number of players"), (2, "at least 4 players")]
)
def test_a_total_is_incomplete_if_the_count_of_any_group_is(partial_group, count, amount):
    findings = [
        Finding("dropped", "deletion", "Deletes the gold of {}.", "player", count, group == partial_group)
        for group in (0, 1)
    ]
    assert list(map(str, merged(findings))) == [f"Deletes the gold of {amount}."]


@pytest.mark.parametrize(
    ("deletion", "harm", "stops"),
    [
        (False, False, ["reset", "deletion", "harm"]),
        (True, False, ["harm"]),
        (False, True, ["deletion"]),
        (True, True, []),
    ],
)
def test_each_severity_has_its_consent(deletion, harm, stops):
    findings = [Finding("map", severity) for severity in ("note", "reset", "deletion", "harm")]
    assert [each.severity for each in unaccepted(findings, deletion=deletion, harm=harm)] == stops


@pytest.mark.parametrize(
    ("flag", "severity"), [("harms", "harm"), ("asks", "harm"), ("deletes", "deletion"), ("other", "note")]
)
def test_a_row_of_0_9_0_gets_a_severity(flag, severity):
    row = {"text": "It loses {}.", "noun": "toy", "count": 1, flag: True}
    assert msgspec.convert(row, Finding).severity == severity


@pytest.mark.parametrize(
    ("severity", "harms", "deletes"),
    [("note", False, False), ("reset", True, False), ("deletion", False, True), ("harm", True, False)],
)
def test_0_9_0_asks_for_consent_to_a_finding(severity, harms, deletes):
    row = msgspec.to_builtins(Finding("map", severity))
    assert (row["harms"], row["deletes"]) == (harms, deletes)
    assert row.keys() >= {"text", "noun", "count", "is_partial"}
