"""The program that `install.sh` runs: `python -m connserver.admin.deploy.server.main STAGE UPLOAD ...`."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from connserver import system
from connserver.admin.deploy.layout import KEEP, REPLY_MARKER, Reply
from connserver.admin.deploy.server import membership
from connserver.admin.deploy.server.activation import activate
from connserver.admin.deploy.server.game_directory import GameDirectory
from connserver.admin.deploy.server.preparation import prepare
from connserver.errors import ConnServerError

REPLY_DESCRIPTOR: Final = 3


def main(stage: str, upload: Path, arguments: Sequence[str]) -> Reply:
    """Run a stage. The upload is kept only if another one can follow."""
    try:
        reply = Reply(_run(stage, GameDirectory(upload), arguments))
    except (ConnServerError, OSError) as error:
        print(f"Failed: {error}")
        reply = Reply(error=str(error))
    if (stage == "prepare" and reply.error) or (stage == "activate" and KEEP not in arguments):
        shutil.rmtree(upload, ignore_errors=True)
    return reply


def _run(stage: str, game: GameDirectory, arguments: Sequence[str]) -> str:
    if stage == "prepare":
        prepare(game)
        return ""
    if stage == "activate":
        return "complete" if activate(game) else ""
    return membership.STAGES[stage](game, arguments)


if __name__ == "__main__":
    system.configure_output()
    os.set_inheritable(REPLY_DESCRIPTOR, False)
    encoded = msgspec.json.encode(main(sys.argv[1], Path(sys.argv[2]), sys.argv[3:]))
    os.write(REPLY_DESCRIPTOR, REPLY_MARKER.encode() + encoded)
