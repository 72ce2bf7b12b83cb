"""Carries out a plan: sends the changed files, and has the server prepare and activate them."""

from __future__ import annotations

import errno
import gzip
import signal
import tarfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from io import BytesIO
from pathlib import Path
from secrets import token_hex
from typing import IO, Final

import msgspec

from connserver.admin.backup.ambiguity import AmbiguousMark
from connserver.admin.cluster_secret import generate_secret
from connserver.admin.deploy.layout import (
    BACKUP,
    GAME,
    LOG,
    MANIFEST,
    REPLY_MARKER,
    RESTORE_REQUEST,
    UPLOADS,
    Manifest,
    Reply,
    TakenOver,
)
from connserver.admin.deploy.order import Action, Facts, Step, decide, describe, needs_stop
from connserver.admin.deploy.plan import Plan
from connserver.admin.deploy.scripts import script
from connserver.admin.deploy.ssh import ConnectionLost, Server
from connserver.admin.deploy.update import Observation, carry_out
from connserver.admin.deploy.wheel import WHEEL_NAME, build_wheel, lock_files
from connserver.admin.operations import Progress
from connserver.errors import ClusterError
from connserver.plugin.requirements import requirements_of
from connserver.util.quantities import megabytes

RECEIVE: Final = (
    'umask 022 && mkdir -p "$0" && { tar -xzmpC "$0" --no-same-owner || { rm -rf "$0"; exit 1; }; } && '
    'exec sh "$0/install.sh" "$@"'
)
"""Unpacks its input in the directory $0, and runs the script in it."""
PUBLIC, PRIVATE = 0o644, 0o600

Entry = tuple[str, Path | bytes, int]
"""The name, content and mode of a file in the archive."""


@dataclass(frozen=True, slots=True)
class Prepared:
    """A machine that has the checked new version in `upload`. `facts` is None without a service."""

    plan: Plan
    server: Server
    progress: Progress
    upload: str
    facts: Facts | None = None

    def run(self, stage: str, *arguments: str, input: bytes = b"", prefix: str = "") -> str:
        """Run a stage of `server.main`, and return its result. Neither that nor `input` is logged.

        Raises ClusterError with the stage's message.
        """

        def send(stream: IO[bytes]) -> None:
            stream.write(input)

        words = [*self._stage(stage), *arguments]
        return run_stage(self.server, words, lambda line: self.progress.say(prefix + line), send)

    def guard(self) -> None:
        """Have the machine start the game by itself if the connection ends while the upload exists."""
        self.server.guard(self._stage("rescue"))

    def _stage(self, stage: str) -> list[str]:
        return ["sh", f"{self.upload}/install.sh", stage, self.plan.environment]

    def discard(self) -> None:
        """Delete the upload. If that fails, a later deployment does it."""
        with suppress(ClusterError):
            self.server.run(["rm", "-rf", self.upload], self.progress.say)


def prepare(
    plan: Plan, server: Server, progress: Progress, *, allow_deletion: bool, allow_harm: bool = False
) -> Prepared:
    """Upload the game, build its environment and check it. Raises ClusterError."""
    for file in plan.secrets.values():
        if not file.exists():
            generate_secret(file)
    upload = f"{plan.home}/{UPLOADS}/{token_hex(6)}"
    entries = list(_entries(plan, allow_deletion=allow_deletion, allow_harm=allow_harm))
    words = ["sh", "-c", RECEIVE, upload, "prepare", plan.environment, *plan.packages]
    if any("git+" in line for line in requirements_of(plan.config).lines):
        words.append("git")
    try:
        facts = run_stage(server, words, progress.say, partial(_send, entries, progress))
    except AmbiguousMark:
        raise
    except ClusterError as error:
        raise type(error)(f"{error}. Nothing that runs was changed") from None
    return Prepared(plan, server, progress, upload, msgspec.json.decode(facts, type=Facts | None))


def describe_update(prepared: Sequence[Prepared]) -> Iterator[str]:
    """Yield the steps of `activate` as sentences, with every pause. A first installation has none."""
    if facts := _facts(prepared):
        yield from describe(facts)


def stops_game(prepared: Sequence[Prepared]) -> bool:
    """Whether `activate` stops all machines at once, because the versions cannot run side by side."""
    return needs_stop(_facts(prepared))


def _facts(prepared: Sequence[Prepared]) -> list[Facts]:
    if len(prepared) > 1 and (bare := [each.server.destination for each in prepared if not each.facts]):
        raise ClusterError(f"{bare[0]} has no service to update; run `cs-cluster service install` there")
    return [each.facts for each in prepared if each.facts]


def activate(prepared: Sequence[Prepared], progress: Progress) -> bool:
    """Install the game on its first machine, or update the machines that run it.

    Returns whether nothing is left to do; otherwise the server has said what. Raises ClusterError.
    """
    if len(prepared) > 1:
        return _update_several(prepared, progress)
    continues = (
        "The server completes this deployment or undoes it by itself, and logs that in "
        f"{prepared[0].plan.home}/{LOG}. To see the result, deploy again"
    )
    try:
        return msgspec.json.decode(prepared[0].run("activate"), type=bool)
    except ConnectionLost as error:
        raise ClusterError(f"{error}. {continues}") from None
    except KeyboardInterrupt:
        progress.say(f"{continues}.")
        raise


def _update_several(prepared: Sequence[Prepared], progress: Progress) -> bool:
    machines = _RemoteMachines(prepared)
    try:
        facts = _facts(prepared)
        steps = decide(facts)
        if running := [machine for machine, each in enumerate(facts) if each.is_running]:
            machines.run(running[0], "mark")
        carry_out(steps, machines, progress.say)
    except ClusterError:
        machines.discard()
        raise
    except KeyboardInterrupt:
        progress.say("The update is incomplete. Deploy again to complete it.")
        raise
    finally:
        machines.allow_interruption()
    try:
        results = [machines.run(machine, "conclude") for machine in range(len(prepared))]
    except ConnectionLost as error:
        raise ClusterError(
            f"{error}. The new version is serving; deploy again for the final checks"
        ) from None
    return all(msgspec.json.decode(result, type=bool) for result in results)


class _RemoteMachines:
    """The `Machines` of an update that this command coordinates. Their output begins with their name."""

    def __init__(self, prepared: Sequence[Prepared]) -> None:
        self.names: Sequence[str] = [each.server.destination for each in prepared]
        self._prepared = prepared
        self._lost: set[int] = set()
        """The machines that a recovery has given up, because each attempt would wait for a timeout."""
        self._guarded: set[int] = set()
        self._on_interrupt = signal.getsignal(signal.SIGINT)

    def allow_interruption(self) -> None:
        signal.signal(signal.SIGINT, self._on_interrupt)

    def perform(self, step: Step) -> None:
        # A machine whose files have changed for a stop could not even restart by itself.
        is_stop = step.action is Action.STOP
        prepares_stop = step.action is Action.FILES and stops_game(self._prepared)
        needs_guard = is_stop or prepares_stop
        if needs_guard and step.machine not in self._guarded:
            self._prepared[step.machine].guard()
            self._guarded.add(step.machine)
        if is_stop:
            previous_handler = signal.signal(signal.SIGINT, signal.SIG_IGN)
            if previous_handler != signal.SIG_IGN:
                self._prepared[0].progress.say("Ctrl-C is ignored until the game has started again.")
        self.run(step.machine, "step", msgspec.json.encode(step).decode())
        if step.action is Action.AWAIT:
            self.allow_interruption()

    def observe(self, machine: int) -> Observation:
        if machine not in self._lost:
            with suppress(ConnectionLost):
                return msgspec.json.decode(self.run(machine, "observe"), type=Observation)
        self._lost.add(machine)
        raise ConnectionLost(f"{self.names[machine]} does not answer")

    def discard(self) -> None:
        for machine, each in enumerate(self._prepared):
            if machine not in self._lost:
                each.discard()

    def run(self, machine: int, stage: str, *arguments: str) -> str:
        prefix = f"{self.names[machine]}: "
        try:
            return self._prepared[machine].run(stage, *arguments, prefix=prefix)
        except ClusterError as error:
            raise type(error)(f"{prefix}{error}") from None


def run_stage(
    server: Server,
    words: Sequence[str],
    say: Callable[[str], None],
    send: Callable[[IO[bytes]], None],
    no_reply: str = "",
) -> str:
    """Return the result in a command's `Reply`. Raises ClusterError with its error, or with `no_reply`."""
    reply = Reply(error=no_reply or f"the deployment has failed on {server.destination}; see above")

    def receive(line: str) -> None:
        nonlocal reply
        _, marker, encoded = line.partition(REPLY_MARKER)
        if marker:
            reply = msgspec.json.decode(encoded, type=Reply)
        else:
            say(line)

    server.run(words, receive, send)
    if reply.ambiguity:
        raise AmbiguousMark(reply.ambiguity)
    if reply.error:
        raise TakenOver(reply.error) if reply.is_taken_over else ClusterError(reply.error)
    return reply.result


def _entries(plan: Plan, *, allow_deletion: bool, allow_harm: bool) -> Iterator[Entry]:
    secrets = sorted({*plan.files.secrets, *plan.secrets})
    replaced = tuple(name for name in plan.differing_secrets if name in plan.replaced_secrets)
    manifest = Manifest(
        files=plan.digests,
        secrets=secrets,
        allow_deletion=allow_deletion,
        allow_harm=allow_harm,
        is_joining=plan.is_joining,
        expects_no_backups=plan.is_new_game and not plan.may_start_over,
        drops_nodes=plan.drops_nodes,
        replaced_secrets=replaced,
        provenance=plan.provenance,
        follows=plan.server.record.provenance,
        machines=plan.machines,
    )
    yield MANIFEST, msgspec.json.encode(manifest), PUBLIC
    yield "install.sh", script("install.sh").encode(), PUBLIC
    yield from ((f"{GAME}/{name}", plan.files.public[name], PUBLIC) for name in plan.changed)
    yield from ((f"{GAME}/{name}", file, PRIVATE) for name, file in plan.secrets.items())
    yield from ((f"{GAME}/{name}", plan.files.secrets[name], PRIVATE) for name in replaced)
    if plan.connserver:
        yield WHEEL_NAME, build_wheel(plan.connserver), PUBLIC
        yield from ((name, content, PUBLIC) for name, content in lock_files().items())
    if plan.backup is not None:
        yield RESTORE_REQUEST, msgspec.json.encode(plan.backup.request), PRIVATE
        if plan.backup.file is not None:
            yield BACKUP, plan.backup.file, PRIVATE


class Metered:
    """Reads the files of an archive, and shows how much has been read."""

    def __init__(self, total: int, progress: Progress) -> None:
        self.source: IO[bytes] = BytesIO()
        self._total = total
        self._done = 0
        self._progress = progress
        self._shown_at = 0.0

    def read(self, size: int = -1) -> bytes:
        """Read from `source`."""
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
        meter = Metered(sum(sizes), progress)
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
        if error.errno == errno.EINVAL and error.filename is None:  # a closed pipe on Windows
            raise BrokenPipeError from None
        raise ClusterError(f"the upload has failed: {error}; deploy again once no file is changing") from None
    finally:
        progress.show("")
