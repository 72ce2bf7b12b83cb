"""The templates of `cs-cluster new`."""

from __future__ import annotations

from pathlib import Path

import pytest

from connserver.devtools.scaffold import GAMES, Game, is_game_name, scaffold


@pytest.mark.parametrize("template", GAMES)
def test_every_template_is_filled_completely(tmp_path: Path, template: str) -> None:
    written = scaffold(Game(name="my-game", gateway_port=9123), tmp_path / "my-game", template)
    for path in written:
        text = path.read_text()
        assert not {"GAME_NAME", "GAME_MODULE", "GATEWAY_PORT"} & set(text.split()), path
        assert not any(mark in text for mark in ("GAME_", "GATEWAY_PORT", "GATEWAY_2", "GATEWAY_3")), path
    assert tmp_path / "my-game" / "tests" / "test_my_game.py" in written


@pytest.mark.parametrize(
    ("name", "is_valid"),
    [("a", True), ("a-1", True), ("a_b", False), ("A", False), ("", False), ("a\n", False)],
)
def test_game_names_are_validated(name: str, is_valid: bool) -> None:
    assert bool(is_game_name(name)) is is_valid
