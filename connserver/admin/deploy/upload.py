"""Carries out a plan: sends the changed files, and has the server prepare and activate them."""

from __future__ import annotations

import gzip
import tarfile
import time
from collections.abc import Iterator
from functools import partial
from io import BytesIO
from pathlib import Path
from secrets import token_hex
from typing import IO, Final

import msgspec

from connserver.admin.cluster_secret import generate_secret
from connserver.admin.deploy.layout import BACKUP, GAME, LOG, MANIFEST, UPLOADS, Manifest
from connserver.admin.deploy.plan import Plan
from connserver.admin.deploy.ssh import ConnectionLost, Server
from connserver.admin.deploy.survey import script
from connserver.admin.deploy.wheel import WHEEL_NAME, build_wheel
from connserver.admin.operations import Progress
from connserver.errors import ClusterError
from connserver.util.quantities import megabytes

RECEIVE: Final = (
    'umask 022 && mkdir -p "$0" && { tar -xzmpC "$0" --no-same-owner || { rm -rf "$0"; exit 1; }; } && '
    'exec sh "$0/install.sh" "$@"'
)
"""Unpacks its input in the directory $0, and runs the script in it."""
PUBLIC, PRIVATE = 0o644, 0o600

Entry = tuple[str, Path | bytes, int]
"""The name, content and mode of a file in the archive."""


def deploy(
    plan: Plan, server: Server, progress: Progress, *, allow_deletion: bool, allow_harm: bool = False
) -> bool:
    """Return whether the server reports success; otherwise it has said why. Raises ClusterError."""
    for file in plan.secrets.values():
        if not file.exists():
            generate_secret(file)
    upload = f"{plan.home}/{UPLOADS}/{token_hex(6)}"
    entries = list(_entries(plan, allow_deletion=allow_deletion, allow_harm=allow_harm))
    prepare = ["sh", "-c", RECEIVE, upload, "prepare", plan.environment, *plan.packages]
    if not server.run(prepare, progress.say, partial(_send, entries, progress)):
        raise ClusterError("the new version was not deployed; see above. Nothing that runs was changed")
    continues = (
        f"The server completes this deployment or undoes it by itself, and logs that in {plan.home}/{LOG}. "
        "To see the result, deploy again"
    )
    try:
        return server.run(["sh", f"{upload}/install.sh", "activate", plan.environment], progress.say)
    except ConnectionLost as error:
        raise ClusterError(f"{error}. {continues}") from None
    except KeyboardInterrupt:
        progress.say(f"{continues}.")
        raise


def _entries(plan: Plan, *, allow_deletion: bool, allow_harm: bool) -> Iterator[Entry]:
    secrets = sorted({*plan.files.secrets, *plan.secrets})
    manifest = Manifest(
        files=plan.digests, secrets=secrets, allow_deletion=allow_deletion, allow_harm=allow_harm
    )
    yield MANIFEST, msgspec.json.encode(manifest), PUBLIC
    yield "install.sh", script("install.sh").encode(), PUBLIC
    yield from ((f"{GAME}/{name}", plan.files.public[name], PUBLIC) for name in plan.changed)
    yield from ((f"{GAME}/{name}", file, PRIVATE) for name, file in plan.secrets.items())
    if plan.connserver:
        yield WHEEL_NAME, build_wheel(plan.connserver), PUBLIC
    if plan.backup is not None:
        yield BACKUP, plan.backup, PRIVATE


class _Metered:
    """Reads the files of an archive, and shows how much has been read."""

    def __init__(self, total: int, progress: Progress) -> None:
        self.source: IO[bytes] = BytesIO()
        self._total, self._done = total, 0
        self._progress = progress
        self._shown_at = 0.0

    def read(self, size: int = -1) -> bytes:
        data = self.source.read(size)
        self._done += len(data)
        if (now := time.monotonic()) - self._shown_at >= 0.2 and self._done > 1 << 20:
            self._shown_at = now
            self._progress.show(f"Uploading {megabytes(self._done)} of {megabytes(self._total)}")
        return data


def _send(entries: list[Entry], progress: Progress, stream: IO[bytes]) -> None:
    try:
        sizes = [
            len(content) if isinstance(content, bytes) else content.stat().st_size
            for _, content, _ in entries
        ]
        meter = _Metered(sum(sizes), progress)
        with (
            gzip.GzipFile("", "wb", 1, stream) as compressed,
            tarfile.open(fileobj=compressed, mode="w|") as archive,
        ):
            for (name, content, mode), size in zip(entries, sizes, strict=True):
                header = tarfile.TarInfo(name)
                header.size, header.mode = size, mode
                with BytesIO(content) if isinstance(content, bytes) else content.open("rb") as meter.source:
                    archive.addfile(header, meter)
    except BrokenPipeError:
        raise
    except OSError as error:
        raise ClusterError(f"the upload has failed: {error}; deploy again once no file is changing") from None
    finally:
        progress.show("")
