"""Remembers the libraries of the plugin versions in the cluster's state, for later environments.

Workers import a version that was rolled back for its migrations, even if the game has dropped its libraries.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from tempfile import mkdtemp

from connserver.admin.deploy.layout import SETTINGS
from connserver.admin.deploy.server.game_directory import GameDirectory
from connserver.admin.deploy.wheel import locked_versions
from connserver.config import Overrides
from connserver.config.load import host_cluster_dir, load_for_other_host
from connserver.errors import ConnServerError
from connserver.plugin.package import folder_digest
from connserver.plugin.requirements import requirements_of
from connserver.util.files import replace_file


def remember_libraries(game: GameDirectory) -> None:
    """Record those of the deployed and the staged plugins, and forget the versions that no worker has."""
    known = game.record.requirements
    with suppress(ConnServerError):  # this deployment may be meant to repair the deployed files
        copies = host_cluster_dir(game.path / SETTINGS, Overrides()).glob("*/plugins/*/*/*")
        known = {copy.name: known[copy.name] for copy in copies if copy.name in known}
        known |= _declared(game.path)
    game.record_requirements(known | _declared(game.staged))


def _declared(folder: Path) -> dict[str, list[str]]:
    config = load_for_other_host(folder / SETTINGS)
    return {folder_digest(plugin.path): requirements_of(config).lines for plugin in config.plugins}


def install_former_libraries(game: GameDirectory, requirements: Mapping[str, list[str]]) -> None:
    """Install these, and those of the deployed game, as far as they exist and agree with the locks."""
    folders = []
    for text in sorted({"\n".join(lines) for lines in requirements.values() if lines}):
        folders.append(Path(mkdtemp(dir=game.upload)))
        replace_file(folders[-1] / "requirements.txt", text)
    replace_file(pins := game.upload / "pins.txt", "\n".join(map("==".join, locked_versions().items())))
    for folder in filter(Path.exists, [*folders, game.path]):
        subprocess.run(
            [sys.executable, "-P", "-m", "connserver.cli", "install", folder],
            env={**os.environ, "PIP_CONSTRAINT": str(pins)},
            capture_output=True,
            check=False,
        )
