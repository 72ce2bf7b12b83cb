"""`cs-cluster types`: generates a game's client types."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import click

from connserver.admin.output_files import refuse_foreign_file, save
from connserver.cli.find import load
from connserver.cli.output import echo
lazy from connserver.devtools.game_types.csharp import write_csharp
lazy from connserver.devtools.game_types.description import read_game
lazy from connserver.devtools.game_types.gdscript import write_gdscript
lazy from connserver.devtools.game_types.python import write_python
lazy from connserver.devtools.game_types.typescript import write_typescript

MARKER: Final = "Written by `cs-cluster types`"
"""Identifies a generated file, in whose first comment it appears."""


@click.command("types")
@click.argument("files", type=click.Path(dir_okay=False, path_type=Path), nargs=-1, required=True)
@click.pass_context
def types_command(context: click.Context, files: tuple[Path, ...]) -> None:
    """Generate client types for TypeScript (.ts, .d.ts), Python (.py), Godot (.gd) or Unity (.cs).

    The extension of each file selects the language. The command loads the plugins in cluster.toml and
    describes their methods, the shared state of each room kind, and the shared state of the user's own
    object, so that a type checker can verify client code. Run it again after changing a plugin. It
    replaces only files that it has generated.

    \b
    Example:
      cs-cluster types web/types.d.ts game_types.py
    """
    for file in files:
        if not file.name.endswith((".ts", ".py", ".gd", ".cs")):
            raise click.UsageError(
                f"{file}: the name must end with .d.ts or .ts (TypeScript), .py (Python), .gd (Godot) or "
                ".cs (Unity)"
            )
        refuse_foreign_file(file, MARKER, "cs-cluster types")
    game = read_game([plugin.path for plugin in load(context).plugins])
    for file in files:
        match file.suffix:
            case ".py":
                text = write_python(game)
            case ".gd":
                text = write_gdscript(game, file.name)
            case ".cs":
                text = write_csharp(game, file.stem)
            case _:
                module = file.stem.removesuffix(".d")
                text = write_typescript(game, module, with_values=module == file.stem)
        save(file, text.encode())
        worlds = f", worlds: {len(game.worlds)}" if game.worlds else ""
        echo(f"{file}: methods: {len(game.methods)}, room kinds: {len(game.rooms)}{worlds}")
