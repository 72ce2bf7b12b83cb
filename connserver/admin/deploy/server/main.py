"""The program that `install.sh` runs: `python -m connserver.admin.deploy.server.main STAGE UPLOAD ...`."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from connserver import system
from connserver.admin.deploy.layout import LOG, REPLY_MARKER, Reply
from connserver.admin.deploy.order import Step
from connserver.admin.deploy.server import membership
from connserver.admin.deploy.server.activation import activate, conclude, link_program
from connserver.admin.deploy.server.addresses import adopt_addresses, await_addresses
from connserver.admin.deploy.server.game_directory import GameDirectory
from connserver.admin.deploy.server.preparation import prepare
from connserver.admin.deploy.server.steps import ThisMachine
from connserver.errors import ConnServerError

REPLY_DESCRIPTOR: Final = 3


def main(stage: str, upload: Path, arguments: Sequence[str]) -> Reply:
    """Run a stage. The upload is kept only if another one can follow."""
    try:
        reply = Reply(_run(stage, GameDirectory(upload), arguments))
    except (ConnServerError, OSError) as error:
        with suppress(OSError), (upload.parents[1] / LOG).open("a", encoding="utf-8") as log:
            log.write(f"Failed: {error}\n")  # the developer's command prints it
        reply = Reply.of_error(error)
    if (stage == "prepare" and reply.error) or stage in ("activate", "conclude", "rescue"):
        shutil.rmtree(upload, ignore_errors=True)
    return reply


def _run(stage: str, game: GameDirectory, arguments: Sequence[str]) -> str:
    result: object = None
    match stage:
        case "prepare":
            result = prepare(game)
        case "activate":
            result = activate(game)
        case "step":
            ThisMachine(game).perform(msgspec.json.decode(arguments[0], type=Step))
            link_program(game)
        case "rescue":
            ThisMachine(game).rescue()
            link_program(game)
        case "adopt-addresses":
            adopt_addresses(game)
        case "await-addresses":
            await_addresses(game)
        case "mark":
            ThisMachine(game).mark()
        case "observe":
            result = ThisMachine(game).observe()
        case "conclude":
            result = conclude(game)
        case _:
            return membership.STAGES[stage](game, arguments)
    return msgspec.json.encode(result).decode()


if __name__ == "__main__":
    system.configure_output()
    os.set_inheritable(REPLY_DESCRIPTOR, False)
    encoded = msgspec.json.encode(main(sys.argv[1], Path(sys.argv[2]), sys.argv[3:]))
    os.write(REPLY_DESCRIPTOR, REPLY_MARKER.encode() + encoded)
