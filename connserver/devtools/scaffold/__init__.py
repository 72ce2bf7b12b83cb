"""The templates for `cs-cluster new` and `cs-cluster plugin new`.

The `*.template` files in this folder and its subfolders are copied verbatim, except for the placeholders in
`Game.fill`.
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
    "session.js": "web/session.js",
    "ui.js": "web/ui.js",
}
"""The templates that all games share, with their paths in the new folder."""

TOP_DOWN: Final = {
    "account.js": "web/account.js",
    "topdown/chat.py": "plugin/chat.py",
    "topdown/spawning.py": "plugin/spawning.py",
    "topdown/connection.js": "web/connection.js",
    "topdown/controls.js": "web/controls.js",
    "topdown/hud.js": "web/hud.js",
    "topdown/stage.js": "web/stage.js",
    "topdown/terrain.js": "web/terrain.js",
    "topdown/sprites.js": "web/sprites.js",
    "topdown/style.css": "web/style.css",
}
"""The code that the games with a world share."""

GAMES: Final = {
    "gems": {
        "gems/main.py": "plugin/main.py",
        "gems/test_game.py": "tests/test_GAME_MODULE.py",
        "gems/index.html": "web/index.html",
        "gems/game.js": "web/game.js",
        "gems/field.js": "web/field.js",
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
        "package.py": "plugin/__init__.py",
        "trade/main.py": "plugin/main.py",
        "trade/game.py": "plugin/game.py",
        "trade/ships.py": "plugin/ships.py",
        "trade/players.py": "plugin/players.py",
        "trade/shop.py": "plugin/shop.py",
        "trade/rewards.py": "plugin/rewards.py",
        "trade/sea.py": "plugin/sea.py",
        "trade/market.py": "plugin/market.py",
        "trade/offers.py": "plugin/offers.py",
        "trade/bots.py": "plugin/bots.py",
        "trade/match.py": "plugin/match.py",
        "trade/test_game.py": "tests/test_GAME_MODULE.py",
        "account.js": "web/account.js",
        "trade/index.html": "web/index.html",
        "trade/game.js": "web/game.js",
        "trade/sea.js": "web/sea.js",
        "trade/style.css": "web/style.css",
    },
    "world": {
        "package.py": "plugin/__init__.py",
        "world/main.py": "plugin/main.py",
        "world/game.py": "plugin/game.py",
        "world/items.py": "plugin/items.py",
        "world/combat.py": "plugin/combat.py",
        "world/village.py": "plugin/village.py",
        "world/trade.py": "plugin/trade.py",
        "world/guilds.py": "plugin/guilds.py",
        "world/island.tmx": "plugin/island.tmx",
        "world/crypt.tmx": "plugin/crypt.tmx",
        "world/tiles.tsx": "plugin/tiles.tsx",
        "world/tiles.png": "plugin/tiles.png",
        "world/test_game.py": "tests/test_GAME_MODULE.py",
        "world/index.html": "web/index.html",
        "world/game.js": "web/game.js",
        "world/panels.js": "web/panels.js",
        "world/scene.js": "web/scene.js",
        "world/tiles.js": "web/tiles.js",
        **TOP_DOWN,
    },
    "survival": {
        "package.py": "plugin/__init__.py",
        "survival/main.py": "plugin/main.py",
        "survival/game.py": "plugin/game.py",
        "survival/tiles.py": "plugin/tiles.py",
        "survival/terrain.py": "plugin/terrain.py",
        "survival/camp.py": "plugin/camp.py",
        "survival/items.py": "plugin/items.py",
        "survival/gathering.py": "plugin/gathering.py",
        "survival/regrowth.py": "plugin/regrowth.py",
        "survival/building.py": "plugin/building.py",
        "survival/combat.py": "plugin/combat.py",
        "survival/friends.py": "plugin/friends.py",
        "survival/test_game.py": "tests/test_GAME_MODULE.py",
        "survival/bots.py": "bots.py",
        "survival/index.html": "web/index.html",
        "survival/game.js": "web/game.js",
        "survival/panels.js": "web/panels.js",
        "survival/scene.js": "web/scene.js",
        "survival/art.js": "web/art.js",
        "survival/tiles.js": "web/tiles.js",
        "survival/tools.css": "web/tools.css",
        **TOP_DOWN,
    },
}
"""The games that `--template` offers, each with its own templates. The first is the default."""

ANONYMOUS: Final = 'provider = "anonymous"              # also accepts bare names: only for development'
GUESTS: Final = 'provider = "plugin"                 # each browser keeps a key, and is the same player again'
LOGINS: Final = {"trade": GUESTS, "world": GUESTS, "survival": GUESTS}
"""The login setting of each template that does not use ANONYMOUS."""

PLUGIN_TEMPLATES: Final = {"plugin_alone.toml": "plugin.toml", "plugin_main.py": "main.py"}
"""The templates of a standalone plugin, with their paths in the new folder."""

CLIENT_FILES: Final = {
    name: f"web/{name}" for name in ("connserver.min.js", "connserver.min.d.ts", "connserver.d.ts")
}
"""The files that are copied from connserver.client, with their paths in the new folder."""

RESERVED: Final = frozenset({"cs", "room", "session"})
"""The prefixes of built-in methods, which cannot be plugin names."""

is_game_name = re.compile(r"[a-z][a-z0-9-]{0,31}\Z").match
"""Matches valid names of games; a game's cluster and plugin have the same name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Game:
    """The values of the placeholders."""

    name: str
    gateway_port: int
    logins: str = ANONYMOUS
    command: str = "cs-cluster"
    """How the developer invokes the command line from the game's directory."""

    def fill(self, text: str) -> str:
        """Replace the placeholders in a file's content or path."""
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
    """Create a game's folder from one of GAMES, and return its files. Raises FileExistsError."""
    game = replace(game, logins=LOGINS.get(template, ANONYMOUS))
    written = _write({**COMMON, **GAMES[template]}, game, folder)
    for source, target in CLIENT_FILES.items():
        path = folder / target
        path.write_bytes(files("connserver.client").joinpath(source).read_bytes())
        written.append(path)
    return written


def scaffold_plugin(name: str, folder: Path) -> list[Path]:
    """Create a plugin's folder, and return its files. Raises FileExistsError."""
    return _write(PLUGIN_TEMPLATES, Game(name=name, gateway_port=0), folder)


def _write(templates: Mapping[str, str], game: Game, folder: Path) -> list[Path]:
    folder.mkdir(parents=True)
    in_docstring = replace(game, command=game.command.replace("\\", "\\\\"))  # a Windows path
    written = []
    for template, target in templates.items():
        content = files(__package__).joinpath(f"{template}.template").read_bytes()
        path = folder / game.fill(target)
        path.parent.mkdir(exist_ok=True)
        values = in_docstring if path.suffix == ".py" else game
        path.write_bytes(content if path.suffix == ".png" else values.fill(content.decode()).encode())
        written.append(path)
    return written
