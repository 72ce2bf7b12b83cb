"""Edits a game that was created from a template."""

from pathlib import Path


def edit_plugin(game: Path, old: str, new: str) -> None:
    """Replace a string, which exactly one module of the game's plugin must contain."""
    (module,) = (path for path in game.glob("plugin/*.py") if old in path.read_text())
    module.write_text(module.read_text().replace(old, new))


def log_in_by_name(game: Path) -> None:
    """Make a page without accounts log in under the name in `sessionStorage.player`."""
    for path in (game / "web/game.js", game / "web/index.html"):
        if path.exists():
            path.write_text(path.read_text().replace("token: tabKey()", "user: sessionStorage.player"))
