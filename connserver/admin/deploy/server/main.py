"""The program that `install.sh` runs: `python -m connserver.admin.deploy.server.main STAGE UPLOAD`."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

from connserver import system
from connserver.admin.deploy.server.activation import activate
from connserver.admin.deploy.server.game_directory import GameDirectory
from connserver.admin.deploy.server.preparation import prepare
from connserver.errors import ConnServerError


def main(stage: str, upload: Path) -> int:
    """Run a stage, and return the exit status. The upload is kept only for the stage that follows."""
    system.configure_output()
    try:
        game = GameDirectory(upload)
        if stage == "prepare":
            prepare(game)
            return 0
        status = 0 if activate(game) else 1
    except (ConnServerError, OSError) as error:
        print(f"Failed: {error}")
        status = 1
    shutil.rmtree(upload, ignore_errors=True)
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], Path(sys.argv[2])))
