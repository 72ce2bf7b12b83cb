"""Templates of the files that `cs-cluster new` and `cs-cluster plugin new` create.

In the `*.template` files of this folder and those of the games below it, only GAME_NAME,
GAME_MODULE, GAME_LOGINS, CS_CLUSTER_COMMAND, GATEWAY_PORT, GATEWAY_2 and GATEWAY_3 are replaced.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from importlib.resources import files
from pathlib import Path
from typing import Final

COMMON: Final = {
    "cluster.toml": "cluster.toml",
    "README.md": "README.md",
    "plugin.toml": "plugin/plugin.toml",
    "pytest.ini": "pytest.ini",
    "gitignore": ".gitignore",
}
"""Template → path in the new folder of a game."""

GAMES: Final = {
    "gems": {
        "gems/main.py": "plugin/main.py",
        "gems/test_game.py": "tests/test_GAME_MODULE.py",
        "gems/index.html": "web/index.html",
        "gems/game.js": "web/game.js",
        "gems/style.css": "web/style.css",
    },
    "plain": {
        "plain/main.py": "plugin/main.py",
        "plain/test_game.py": "tests/test_GAME_MODULE.py",
        "plain/index.html": "web/index.html",
    },
    "shooter": {
        "shooter/main.py": "plugin/main.py",
        "shooter/test_game.py": "tests/test_GAME_MODULE.py",
        "shooter/index.html": "web/index.html",
        "shooter/game.js": "web/game.js",
        "shooter/rules.js": "web/rules.js",
        "shooter/controls.js": "web/controls.js",
        "shooter/scene.js": "web/scene.js",
    },
    "trade": {
        "trade/main.py": "plugin/main.py",
        "trade/people.py": "plugin/people.py",
        "trade/test_game.py": "tests/test_GAME_MODULE.py",
        "trade/index.html": "web/index.html",
        "trade/game.js": "web/game.js",
        "trade/sea.js": "web/sea.js",
        "trade/style.css": "web/style.css",
    },
}
"""The games that `--template` offers, each with its own templates. The first is the default."""

ANONYMOUS: Final = 'provider = "anonymous"              # no passwords: only for development'
LOGINS: Final = {
    "trade": 'provider = "plugin"                 # each browser keeps a key, and is the same player again'
}
"""Template → how players log in, if it is not ANONYMOUS."""

PLUGIN_TEMPLATES: Final = {"plugin_alone.toml": "plugin.toml", "plugin_main.py": "main.py"}
"""Template → path in the new folder of a plugin."""

CLIENT_FILES: Final = {
    name: f"web/{name}" for name in ("connserver.min.js", "connserver.min.d.ts", "connserver.d.ts")
}
"""File of connserver.client that is copied → path in the new folder of a game."""

RESERVED: Final = frozenset({"cs", "room", "session"})
"""Prefixes of built-in methods, which a plugin cannot have as its name."""

is_game_name = re.compile(r"[a-z][a-z0-9-]{0,31}\Z").match
"""Matches valid names of games; a game's cluster and plugin have the same name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Game:
    """The values for the templates."""

    name: str
    gateway_port: int
    logins: str = ANONYMOUS
    command: str = "cs-cluster"
    """How its author calls the command line from the game's directory."""

    def fill(self, text: str) -> str:
        """Replace the placeholders in a text or path."""
        values = {
            "GAME_NAME": self.name,
            "GAME_MODULE": self.name.replace("-", "_"),
            "GAME_LOGINS": self.logins,
            "CS_CLUSTER_COMMAND": self.command,
            "GATEWAY_PORT": str(self.gateway_port),
            "GATEWAY_2": str(self.gateway_port + 1),
            "GATEWAY_3": str(self.gateway_port + 2),
        }
        return re.sub("|".join(values), lambda match: values[match[0]], text)


def scaffold(game: Game, folder: Path, template: str = "gems") -> list[Path]:
    """Create the folder of a game; returns its files. FileExistsError if the folder exists.

    `template`: one of GAMES.
    """
    game = replace(game, logins=LOGINS.get(template, ANONYMOUS))
    written = _write({**COMMON, **GAMES[template]}, game, folder)
    for source, target in CLIENT_FILES.items():
        path = folder / target
        path.write_bytes(files("connserver.client").joinpath(source).read_bytes())
        written.append(path)
    return written


def scaffold_plugin(name: str, folder: Path) -> list[Path]:
    """Create the folder of a plugin; returns its files. FileExistsError if the folder exists."""
    return _write(PLUGIN_TEMPLATES, Game(name=name, gateway_port=0), folder)


def _write(templates: Mapping[str, str], game: Game, folder: Path) -> list[Path]:
    folder.mkdir(parents=True)
    written = []
    for template, target in templates.items():
        text = files(__package__).joinpath(f"{template}.template").read_text(encoding="utf-8")
        path = folder / game.fill(target)
        path.parent.mkdir(exist_ok=True)
        path.write_text(game.fill(text), encoding="utf-8")
        written.append(path)
    return written
