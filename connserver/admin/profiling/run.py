"""Samples the primaries on this machine, and follows them through failovers."""

from __future__ import annotations

import os
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from connserver.admin.client import Admin
from connserver.admin.operations import Effect, Group, Progress, Seconds, operation
from connserver.admin.output_files import refuse_foreign_file, save, write_errors
from connserver.admin.polling import attempts
from connserver.admin.profiling import flame_graph
from connserver.admin.profiling.costs import Costs, GroupCost, HandlerCost, LineCost
from connserver.admin.profiling.sampler import AccessDenied, Sampler, access_remedy
from connserver.admin.roles import OPERATOR
from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.admin_api.plugins import ListPlugins
from connserver.cluster.admin_api.status import AllowProfiler, GetStatus
from connserver.errors import ClusterError
from connserver.system import is_local_process, started_at

POLL_INTERVAL_S: Final = 0.5


class Profile(AdminRecord):
    """The result of sampling. `notes` say what it does not cover."""

    seconds: float
    busy_samples: int
    groups: list[GroupCost]
    handlers: list[HandlerCost]
    lines: list[LineCost]
    flame_graph: str
    notes: list[str]


@operation("profile", OPERATOR, Effect.READS, in_console=False)
def profile(
    admin: Admin, seconds: Seconds, group: Group | None, *, output: Path, progress: Progress
) -> Profile:
    """Sample one group or all, and write a flame graph to `output`. ^C ends the sampling early."""
    _require_writable(output)
    costs = Costs({row.name: _shortened(row.folder) for row in admin.call(ListPlugins()).plugins})
    with ExitStack() as cleanup:
        recording = _Recording(admin, seconds, group, cleanup)
        progress.show("attaching py-spy")
        recording.follow_primaries()
        if not recording.samplers:
            raise ClusterError("\n  ".join(["there is no primary to sample:", *recording.notes]))
        elapsed_s = recording.run(progress)
        for number, sampler in recording.samplers:
            stacks = sampler.stacks()
            if not stacks:
                recording.note(f"py-spy returned no samples from a worker of group {number}")
            for stack, samples in stacks.items():
                costs.add(number, stack, samples)
    save(output, flame_graph.render(costs.busy))
    return Profile(
        seconds=round(elapsed_s, 1),
        busy_samples=costs.busy.samples,
        groups=costs.groups(),
        handlers=costs.handlers(),
        lines=costs.lines(),
        flame_graph=str(output.absolute()),
        notes=recording.notes,
    )


def _require_writable(output: Path) -> None:
    refuse_foreign_file(output, flame_graph.MARKER, "cs-cluster profile")
    with write_errors(output):
        if output.exists():
            output.open("r+b").close()
        else:
            output.touch()
            output.unlink()


def _shortened(folder: str) -> str:
    return os.path.relpath(folder) if Path(folder).is_relative_to(Path.cwd()) else folder


class _Recording:
    """The samplers of one profile, each with its group. `cleanup` ends them and deletes their files."""

    def __init__(self, admin: Admin, seconds: float, group: int | None, cleanup: ExitStack) -> None:
        self.samplers: list[tuple[int, Sampler]] = []
        self.notes: list[str] = []
        self._admin = admin
        self._seconds = seconds
        self._group = group
        self._cleanup = cleanup
        self._running: dict[int, Sampler] = {}  # by the worker's pid
        self._local_nodes: set[str] = set()  # includes those that have crashed since

    def note(self, text: str) -> None:
        if text not in self.notes:
            self.notes.append(text)

    def run(self, progress: Progress) -> float:
        """Wait until the time is over, stop the samplers, and return the seconds that have passed."""
        start = self._admin.clock.monotonic()
        try:
            progress.say(f"Sampling for {self._seconds:g} s; ^C ends it early.")
            for left_s in attempts(self._admin.clock, self._seconds, POLL_INTERVAL_S):
                progress.show(f"{left_s:.0f} s left")
                try:
                    self.follow_primaries()
                except ClusterError as error:  # the samples so far are still worth a report
                    self.note(str(error))
                    self._admin.disconnect()
                    if not any(map(started_at, self._running)):
                        break
        except KeyboardInterrupt:
            pass
        for sampler in self._running.values():
            sampler.stop()
        return self._admin.clock.monotonic() - start

    def follow_primaries(self) -> None:
        """Sample exactly those workers that are primaries now."""
        primaries = self._local_primaries()
        for pid in self._running.keys() - primaries.keys():
            self._running.pop(pid).stop()
        for pid, (group, name) in primaries.items():
            if pid in self._running:
                continue
            try:
                self._running[pid] = self._attach(group, name, pid)
            except ClusterError:
                if started_at(pid):
                    raise
                self.note(f"{name} exited before it could be sampled")
                continue
            if any(number == group for number, _ in self.samplers):
                self.note(f"group {group} changed its primary; sampling continued in {name}")
            self.samplers.append((group, self._running[pid]))

    def _local_primaries(self) -> dict[int, tuple[int, str]]:
        """Return the group and process name of each primary by its pid, and note the other groups."""
        status = self._admin.call(GetStatus())
        groups = [row for row in status.groups if self._group in (None, row.id)]
        if not groups:
            raise ClusterError(f"there is no partition group {self._group}; see `cs-cluster group list`")
        pids = {row.name: row.pid for row in status.processes}
        self._local_nodes |= {row.node for row in status.processes if is_local_process(row.name, row.pid)}
        primaries = {}
        for row in groups:
            name = f"w-{row.primary}-{row.id}"
            if (pid := pids.get(name)) and is_local_process(name, pid):
                primaries[pid] = row.id, name
            elif row.primary and row.primary not in self._local_nodes:
                self.note(
                    f"the primary of group {row.id} is on {row.primary}, which does not run on this machine; "
                    "run `cs-cluster profile` there"
                )
            else:
                self.note(f"group {row.id} was not sampled while it had no primary; see `cs-cluster status`")
        return primaries

    def _attach(self, group: int, name: str, pid: int) -> Sampler:
        with suppress(AccessDenied):
            return self._start_sampler(name, pid)
        with suppress(ClusterError):  # the second attempt then explains the denial
            self._admin.call(AllowProfiler(group=group, worker_pid=pid, profiler_pid=os.getpid()))
        try:
            return self._start_sampler(name, pid)
        except AccessDenied as error:
            config = self._admin.config
            raise ClusterError(f"{error}; {access_remedy(config.file, config.local.state_dir)}") from None

    def _start_sampler(self, name: str, pid: int) -> Sampler:
        try:
            folder = self._cleanup.enter_context(tempfile.TemporaryDirectory(prefix="cs-profile-"))
            sampler = Sampler(name, pid, self._seconds, Path(folder))
        except OSError as error:
            raise ClusterError(f"py-spy cannot be started: {error}") from None
        self._cleanup.callback(sampler.close)
        sampler.wait_until_attached()
        return sampler
