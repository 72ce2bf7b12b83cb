"""Tries plugins on game data in a separate process of this release, before a command stops anything.

Workers cannot make this check: they have the old release and libraries, and test one plugin at a time. The
process runs as the cluster's account, because it imports the code in the cluster's state. As a program, this
module reads a `Rehearsal` or a `Start` from standard input, and answers with `Findings`.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterable, Mapping
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import msgspec
from msgspec import Struct

from connserver import system
from connserver.admin.plugins.check import LOAD_TIMEOUT_S
from connserver.cluster.messages import Image
from connserver.config.serialization import from_text
from connserver.errors import ClusterError, ConnServerError
from connserver.native.build import temporary_cache
from partition.interface.rehearsal import Findings, rehearse, try_start

PROBE: Final = Path(__file__).with_name("probe.py")
REPORTED_STATUS: Final = 70
"""The program's exit status if its last line says why it has no result."""


class Rehearsal(Struct, frozen=True, kw_only=True, tag=True):
    """`config` is the serialized new configuration, whose files will move to the directory `game`.

    With `python`, the only question is whether the stored plugins load in that environment. For an empty
    `game` and for `is_upgrade`, see `Rehearser`.
    """

    config: str
    dsn: str
    game: str = ""
    python: str = ""
    is_upgrade: bool = False


class Start(Struct, frozen=True, kw_only=True, tag=True):
    """Whether a game with this serialized configuration can load the plugins among a backup's `images`."""

    config: str
    images: list[Image]


def run_rehearsal(
    request: Rehearsal | Start,
    *,
    account_name: str = "",
    environment: Mapping[str, str] | None = None,
    directory: Path = Path("/"),
) -> Findings:
    """Raises ClusterError if there is no result. By default, the process has this one's account."""
    credentials: dict[str, Any] = {}
    with ExitStack() as stack:
        if account_name:
            if (account := system.find_account(account_name)) is None:
                raise ClusterError(f"the service's account {account_name} does not exist; create it")
            credentials = {
                "user": account.uid,
                "group": account.gid,
                "extra_groups": system.group_ids(account),
            }
            cache = stack.enter_context(temporary_cache(account.uid, account.gid))
            environment = {**cache, **(os.environ if environment is None else environment)}
        process = subprocess.run(
            [sys.executable, "-P", "-Xutf8", "-m", __name__],
            input=msgspec.json.encode(request),
            cwd=directory,
            env=environment,
            capture_output=True,
            check=False,
            **credentials,
        )
    with suppress(msgspec.DecodeError):
        return msgspec.json.decode(process.stdout, type=Findings)
    reason = process.stderr.decode(errors="replace").strip().rpartition("\n")[2]
    if process.returncode != REPORTED_STATUS:
        reason = f"the check ended with {system.describe_exit(process.returncode)}; its last output: {reason}"
    raise ClusterError(f"the plugins could not be checked against the game data: {reason}")


def passes_probe(python: str | Path, subject: str, names: Iterable[str | Path]) -> bool:
    """Whether the environment of `python` can use these plugins, libraries or settings; see `probe`."""
    command = [python, "-P", "-B", PROBE, subject, *names]
    with suppress(OSError, subprocess.TimeoutExpired):
        return not subprocess.run(
            command, input=b"", capture_output=True, timeout=2 * LOAD_TIMEOUT_S, check=False
        ).returncode
    return False


def _answer(request: Rehearsal | Start) -> Findings:
    config = from_text(request.config)
    if isinstance(request, Start):
        with TemporaryDirectory(ignore_cleanup_errors=True) as folder:
            return try_start(config, request.images, Path(folder))
    probe = partial(passes_probe, request.python, "plugins") if request.python else None
    game = Path(request.game) if request.game else None
    return rehearse(request.dsn, config, game, probe, is_upgrade=request.is_upgrade)


def main() -> None:
    """Answer the request on standard input."""
    request = msgspec.json.decode(sys.stdin.buffer.read(), type=Rehearsal | Start)
    with os.fdopen(os.dup(1), "wb") as reply, system.first_oom_victim():
        os.dup2(2, 1)  # what a plugin prints goes to standard error
        system.limit_library_threads()
        try:
            reply.write(msgspec.json.encode(_answer(request)))
        except ConnServerError as error:
            print(error, file=sys.stderr, flush=True)
            os._exit(REPORTED_STATUS)
    os._exit(0)  # also ends threads that a plugin has started


if __name__ == "__main__":
    main()
