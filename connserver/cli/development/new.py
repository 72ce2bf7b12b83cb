"""`cs-cluster new`: creates the files of a small game."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from pathlib import Path

import click

from connserver import system
from connserver.cli.output import echo, json_option, print_json
from connserver.cli.screen import CALLED_AS, program
from connserver.devtools.scaffold import GAMES, RESERVED, Game, is_game_name, scaffold
from connserver.errors import ClusterError, PluginLoadError
lazy from connserver.world.maps.extra import import_libraries


@click.command("new")
@click.argument("game")
@click.option(
    "--gateway-port",
    type=click.IntRange(1, 65_533),
    default=9000,
    show_default=True,
    help="Port of the first gateway; the other two use the following ports.",
)
@click.option(
    "--template",
    type=click.Choice(list(GAMES)),
    default=next(iter(GAMES)),
    show_default=True,
    help="gems: matches with bots, a lobby and a leaderboard. shooter: a top-down shooter with "
    "prediction and lag compensation. trade: accounts, a shop, private matches, "
    "payments and moderated chat. world: a small MMO with monsters, trade, guilds and a dungeon. "
    "survival: gathering, digging and building on a generated map, with monsters at night. "
    "plain: a single room, to start from scratch.",
)
@json_option
def new_command(game: str, gateway_port: int, template: str, as_json: bool) -> None:
    """Create the directory GAME with a plugin, its tests, a cluster.toml and a web client.

    \b
    Example:
      cs-cluster new meadow
      cd meadow
      cs-cluster dev
    """

    def write(folder: Path) -> list[Path]:
        values = Game(name=folder.name, gateway_port=gateway_port, command=program(folder))
        return scaffold(values, folder, template)

    folder, written = write_folder(game, "GAME", write)
    if template in ("world", "survival") and CALLED_AS not in os.environ:  # ./cs adds extras on first use
        _warn_of_missing_extra()
    if as_json:
        print_json({"game": folder.name, "files": [os.fspath(path) for path in written]})
        return
    for path in written:
        echo(f"  {path}")
    echo(f"\nNow try:\n  cd {system.shell_words(folder)}\n  {program(Path(folder))} dev")


def _warn_of_missing_extra() -> None:
    try:
        import_libraries()
    except PluginLoadError as error:
        echo(f"warning: this game cannot run yet: {error}", err=True)


def write_folder(path: str, param_hint: str, write: Callable[[Path], list[Path]]) -> tuple[Path, list[Path]]:
    """Validate the name of a new game or plugin, call `write` to create it, and return its folder and
    files.
    """
    folder = Path(path)
    if not is_game_name(folder.name) or folder.name in RESERVED:
        raise click.BadParameter(
            "a name must have 1 to 32 characters of a-z, 0-9 and '-', must begin with a letter, and must not "
            "be " + " or ".join(sorted(RESERVED)),
            param_hint=param_hint,
        )
    if not system.is_safe_relative_path(folder.name):
        raise click.BadParameter(
            "Windows reserves this name for a device; choose another", param_hint=param_hint
        )
    is_new = not os.path.lexists(folder)
    try:
        return folder, write(folder)
    except FileExistsError:
        raise ClusterError(f"{folder} already exists; choose another name, or delete the directory") from None
    except OSError as error:
        if is_new:
            shutil.rmtree(folder, ignore_errors=True)
        raise ClusterError(f"{folder} cannot be created: {error.strerror}") from None
