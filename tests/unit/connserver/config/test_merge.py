"""Merging the edits of a stale cluster.toml into newer settings, and writing settings back as TOML."""

from __future__ import annotations

from pathlib import Path

import pytest

from connserver.config import load_cluster
from connserver.config.active_settings import InForce, NodeSettings, begin
from connserver.config.editing import with_settings, with_values
from connserver.config.merge import merge
from connserver.config.shared import shared_text

BURST, HISTORY = "[limits]\nburst = {}\n", "[storage]\nhistory_days = {}\n"


def nodes(*numbers: int) -> str:
    return "".join(f'[[nodes]]\nname = "n{number}"\n' for number in numbers)


def shared(text: str, folder: Path = Path("/game")) -> str:
    return shared_text(load_cluster(folder / "cluster.toml", environ={}, text=text))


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


N1 = '# at home\n[[nodes]]\nname = "n1"\n'
N2 = '# rented\n[[nodes]]  # until May\nname = "n2"\n'
N3 = '[[nodes]]\nname = "n3"\n'
GAME = '# the game\n[[plugins]]\npath = "game"\n'
CHAT = '# the chat\n[[plugins]]\npath = "chat"\n'
LIMITS = "# for the tournament\n[limits]\nburst = 5\n"
SCATTERED = "\n".join([N1, GAME, N2, CHAT, LIMITS])


@pytest.mark.parametrize(
    "tables",
    [
        pytest.param([N1, GAME, N2, CHAT, LIMITS.replace("5", "6")], id="section"),
        pytest.param([N1 + "leaving = true\n", GAME, N2, CHAT + "groups = [1]\n", LIMITS], id="changed"),
        pytest.param([N1, GAME, N2, N3, CHAT, LIMITS], id="added"),
        pytest.param([GAME, N2, CHAT, LIMITS], id="removed"),
        pytest.param([N1, N2, LIMITS], id="all removed"),
        pytest.param([N3, GAME, CHAT, LIMITS], id="replaced"),
        pytest.param([N2, CHAT, N1, GAME, LIMITS], id="reordered"),
        pytest.param([N1, GAME, N3, N2, CHAT, LIMITS], id="inserted"),
    ],
)
def test_scattered_tables_keep_their_comments(tmp_path: Path, tables: list[str]) -> None:
    for name in ("game", "chat"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "plugin.toml").touch()
    wanted = shared("\n".join(tables), tmp_path)
    result = with_settings(SCATTERED, shared(SCATTERED, tmp_path), wanted)
    assert shared(result, tmp_path) == wanted
    assert sorted(result.strip().split("\n\n")) == sorted(table.strip() for table in tables)


def test_setting_a_value_does_not_move_scattered_tables() -> None:
    assert with_values(SCATTERED, "limits", {"burst": 6}) == SCATTERED.replace("5", "6")
    assert with_values(SCATTERED, "storage", {"history_days": 2}) == f"{SCATTERED}\n{HISTORY.format(2)}"
    inline = "storage = {history_days = 1}\n"
    assert (
        with_values(inline + SCATTERED, "storage", {"history_days": 2})
        == inline.replace("1", "2") + SCATTERED
    )


def test_the_first_top_level_key_follows_the_files_opening_comment() -> None:
    key = 'node = "n1"\n'
    assert with_values("", "", {"node": "n1"}) == key
    assert with_values(LIMITS, "", {"node": "n1"}) == f"{key}\n{LIMITS}"
    assert with_values("# This host\n", "", {"node": "n1"}) == f"# This host\n{key}"
    assert with_values(f"# This host\n\n{LIMITS}", "", {"node": "n1"}) == f"# This host\n{key}\n{LIMITS}"
