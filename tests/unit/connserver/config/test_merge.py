"""Merging the edits of a stale cluster.toml into newer settings, and writing settings back as TOML."""

from __future__ import annotations

from pathlib import Path

import pytest

from connserver.config import load_cluster
from connserver.config.active_settings import InForce, NodeSettings, begin
from connserver.config.editing import with_settings
from connserver.config.merge import merge
from connserver.config.shared import shared_text

BURST, HISTORY = "[limits]\nburst = {}\n", "[storage]\nhistory_days = {}\n"


def nodes(*numbers: int) -> str:
    return "".join(f'[[nodes]]\nname = "n{number}"\n' for number in numbers)


def shared(text: str) -> str:
    return shared_text(load_cluster(Path("/game/cluster.toml"), environ={}, text=text))


@pytest.mark.parametrize(
    ("base", "edited", "active", "expected"),
    [
        ("", "", HISTORY.format(30), HISTORY.format(30)),
        ("", BURST.format(5), HISTORY.format(30), BURST.format(5) + HISTORY.format(30)),
        (BURST.format(5), "", BURST.format(5) + HISTORY.format(30), HISTORY.format(30)),
        (HISTORY.format(7), HISTORY.format(7) + BURST.format(5), "", BURST.format(5)),
        (BURST.format(5), BURST.format(6), BURST.format(7), BURST.format(6)),
        (nodes(1), nodes(1) + BURST.format(5), nodes(1, 2), nodes(1, 2) + BURST.format(5)),
        (nodes(1, 2), nodes(1, 2, 3), nodes(1, 4), nodes(1, 3, 4)),
        (nodes(1, 2, 3), nodes(1, 3), nodes(1, 2, 3, 4), nodes(1, 3, 4)),
        (nodes(1), nodes(1, 2), nodes(1, 2, 3), nodes(1, 2, 3)),
        (nodes(1, 2), nodes(1), nodes(2), nodes(2)),
    ],
)
def test_only_edits_are_carried_over(base: str, edited: str, active: str, expected: str) -> None:
    assert merge(shared(base), shared(edited), shared(active)) == shared(expected)


def test_a_single_machine_that_starts_with_an_edited_stale_file_keeps_the_newer_settings() -> None:
    old, newer = shared(""), shared(HISTORY.format(30))
    stored = {"n1": NodeSettings(InForce(2, newer, old), file=old)}
    started = begin(stored, shared(BURST.format(5)), is_alone=True)
    assert started["n1"].in_force.text == shared(BURST.format(5) + HISTORY.format(30))
    assert begin(started, shared(BURST.format(5)), is_alone=True) == started
    assert begin(started, old, is_alone=True)["n1"].in_force.text == newer, "the edit can be taken back"


FILES = [
    "",
    BURST.format(5) + nodes(1, 2, 3),
    nodes(3, 1) + 'gateways = ["127.0.0.1:9001"]\n' + HISTORY.format(2),
    nodes(1) + '[gateway]\nfiles = "web"\nfile_headers = ["A: \\"b\\""]\n' + nodes(4),
    'nodes = [{name = "n2"}]\nlimits.burst = 9\nstorage = {history_days = 4}\n',
]


@pytest.mark.parametrize("written", FILES)
@pytest.mark.parametrize("wanted", FILES)
def test_any_file_can_be_given_any_settings(written: str, wanted: str) -> None:
    assert shared(with_settings(written, shared(written), shared(wanted))) == shared(wanted)


def test_comments_and_unchanged_lines_are_kept() -> None:
    text = '# My game\n[limits]\nburst = 5  # generous\n\n[[nodes]]\nname = "n1"   # the first\n'
    result = with_settings(text, shared(text), shared(BURST.format(6) + nodes(1, 2)))
    assert result == text.replace("5", "6") + '\n[[nodes]]\nname = "n2"\n'
