"""Manages the group's state in a worker: loads it, archives it, and reloads it if it is too old.

Invariant: there is one state at a time, with one archiver. Outcomes of an earlier archiver are ignored.
"""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Callable, Iterable
from contextlib import suppress
from math import inf
from pathlib import Path

from connserver import telemetry
from connserver.cluster.messages import Image, Role, RouteEntry
from connserver.cluster.states import ArchiveStateName
from connserver.config import ClusterConfig
from connserver.config.active_settings import active_config
from connserver.errors import AwaitingSplit, PluginLoadError, StorageError
from connserver.storage.eras import archived_group
from connserver.storage.ownership import ArchiveAccess
from connserver.storage.replacement import stored_replacement
from connserver.transport import sockets
from partition.archive import outcomes as outcomes
from partition.archive.archiver import Archiver
from partition.objects.groups import GROUPS, groups_in, known_groups
from partition.objects.memory import MemoryLimit
from partition.objects.rounds import stored_round
from partition.objects.schema.kinds import PLUGIN_SET_KIND
from partition.objects.store import Store
from partition.process.archived_groups import split_again
from partition.process.checkpointer import Checkpointer, TakeSnapshot
from partition.process.load_progress import LoadProgress
from partition.process.reclaimer import Reclaimer
from partition.process.state_loading import LoadedState, StateLoader
from partition.serving.backup import Backup

EXIT_QUERY_TIMEOUT_S = 1.5
"""Leaves most of a stopping worker's time for the checkpoint."""

log = telemetry.get_logger(__name__)


def _raise_failure(loading: asyncio.Task[None]) -> None:
    """End the process (see `half_done`), which would otherwise seem to load forever."""
    error = None if loading.cancelled() else loading.exception()
    if error is not None and not isinstance(error, MemoryError):  # that has its own exit status
        raise RuntimeError("the group's state could not be loaded") from error


class WorkerState:
    """`backup` and `archiver` are None while no state is loaded. `problem`: why, for `cs-cluster status`.

    `route()`: the route to the group's primary. `load_plugins(store)`: loads the plugins that the state
    names, or raises PluginLoadError. One of `on_loaded()` and `on_refused(why)` is called at the end of
    loading, and `on_waiting(why, code)` while the state cannot be loaded yet.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        context: sockets.Context,
        config: ClusterConfig,
        access: ArchiveAccess,
        group: int,
        endpoint: str,
        *,
        node_dir: Path,
        route: Callable[[], RouteEntry | None],
        load_plugins: Callable[[Store], None],
        on_loaded: Callable[[], None],
        on_refused: Callable[[str], None],
        on_waiting: Callable[[str, str], None],
        memory: MemoryLimit | None,
    ) -> None:
        self.backup: Backup | None = None
        self.archiver: Archiver | None = None
        self.problem = ""
        self._is_awaiting_split = False
        self._take_snapshot: TakeSnapshot | None = None
        """Set while this worker is primary."""
        self._enter_round: Callable[[int], None] = lambda number: None
        self._wake_archivers: Callable[[], None] = lambda: None
        self._loop = loop
        self._config = config
        self._access = access
        self._group = group
        self._groups: Image | None = None
        """The stored group layout that `follow_split` last applied."""
        self._load_plugins = load_plugins
        self._on_loaded = on_loaded
        self._on_refused = on_refused
        self._on_waiting = on_waiting
        self._required = (0, 0)
        """The oldest (era, op) that a loaded state may have."""
        self._view = 0
        """The archive's view when the state was loaded; 0 if the state came from elsewhere."""
        self._task: asyncio.Task[None] | None = None
        """Set while the state and its plugins are being loaded."""
        self.reclaimer = Reclaimer(loop, lambda: self.backup, memory)
        self._progress = LoadProgress(loop.time, on_waiting)
        self.checkpointer = Checkpointer(node_dir, group)
        self._loader = StateLoader(
            loop=loop,
            context=context,
            access=access,
            group=group,
            endpoint=endpoint,
            route=route,
            required=lambda: self._required,
            on_waiting=self._waiting,
            on_prepared=self._prepare,
            split_again=split_again,
            on_progress=self._progress.advance,
            checkpoints=self.checkpointer.loadable,
        )
        self._checkpointed_setup: list[Image] = []
        """The stored plugin set and group layout for which `_follow_setup` last requested a checkpoint."""

    def protect(self, role: Role) -> None:
        """Keep the checkpoint up to date, and follow a replacement of the database."""
        access = self._access
        current = stored_replacement(self._config)
        database = (current.dsn or access.dsn, current.rank)
        if database != (access.dsn, access.rank):
            access.dsn, access.rank = database
            if self.archiver is not None:
                self.archiver.wake()
        if role.keeps_checkpoint and self.backup is not None:
            self._follow_setup(self.backup)
        is_loaded = self.backup is not None and self.backup.era == role.era
        self.checkpointer.update(role, self._snapshot if is_loaded else None, self._loop.time())

    def _follow_setup(self, backup: Backup) -> None:
        """Renew the checkpoint after a change of plugins or groups.

        A start from an older one would load plugins that may no longer work, or another group's objects.
        """
        setup = [*backup.store.images(PLUGIN_SET_KIND), *backup.store.images(GROUPS)]
        if setup != self._checkpointed_setup and not backup.split_off:
            self._checkpointed_setup = setup
            self.checkpointer.mark_outdated()

    async def protect_before_exit(self, role: Role) -> None:
        """Write a checkpoint if the next start may need one. A signal cannot be refused."""
        if self.backup is None or self.backup.era != role.era:
            return
        if role.keeps_checkpoint:
            is_needed = self.checkpointer.saved is None
        elif role.is_trimmed:
            is_needed = not await self._is_archived(role)
        else:
            is_needed = False  # the log alone can restore the group
        if is_needed:
            await self.checkpointer.save_now(role, self._snapshot)

    async def _is_archived(self, role: Role) -> bool:
        """Ask over a new connection, because no process may have noticed yet that the database is lost."""
        try:
            query = asyncio.to_thread(archived_group, self._access, self._group)
            archived = await asyncio.wait_for(query, EXIT_QUERY_TIMEOUT_S)
        except StorageError, TimeoutError:
            return False
        return archived.op >= role.archived and archived.owner.cluster_id == self._access.cluster_id

    def _snapshot(self, on_snapshot: Callable[[int, Iterable[Image]], None]) -> None:
        if self._take_snapshot is not None:
            self._take_snapshot(on_snapshot)
        elif self.backup is not None:
            on_snapshot(self.backup.applied, self.backup.store.snapshot() + self.backup.split_off)

    @property
    def archive_state(self) -> ArchiveStateName:
        """The state of the archive, if there is a problem."""
        if self._is_awaiting_split and self.backup is None:
            return "standby"
        return "foreign" if self._loader.is_foreign else "down"

    def load(self, era: int, op: int) -> None:
        """Load a state of this era that is no older than `op`, replacing the current one."""
        self._required = max(self._required, (era, op))
        if self.archiver is not None:
            log.warning("worker.state_too_old", era=era, op=op)
            self.archiver.demote()
            self.archiver.stop(0.0)
        self.archiver = self.backup = None
        if self._task is None:
            self._task = self._loop.create_task(self._finish())
            self._task.add_done_callback(_raise_failure)

    def routed(self) -> None:
        """Retry loading soon, because a route has changed."""
        self._loader.routed()

    def _prepare(self, store: Store) -> None:
        """Load the plugins ahead of the split that creates this group. A failure is retried after the
        split.
        """
        with suppress(PluginLoadError):
            self._load_plugins(store)

    async def _finish(self) -> None:
        self._progress.start()
        loaded = await self._loader.load()
        self._progress.finish()
        try:
            await asyncio.to_thread(self._load_plugins, loaded.store)
        except PluginLoadError as error:
            self._task = None
            log.error("plugin.refused", error=str(error))
            self._on_refused(str(error))
            return
        self._task = None
        gc.freeze()
        self.problem = ""
        self._view = loaded.view
        first = known_groups(loaded.store, self._config.groups).firsts[self._group]
        self.archiver = self._new_archiver(loaded, first)
        self.backup = Backup(loaded.store, first, loaded.era, loaded.op, self.archiver)
        self.follow_split()
        log.info("worker.loaded", objects=len(loaded.store), op=loaded.op, archived=loaded.archived)
        self._on_loaded()

    def _new_archiver(self, loaded: LoadedState, first_partition: int) -> Archiver:
        def outcome_in_thread(outcome: outcomes.Outcome) -> None:
            self._loop.call_soon_threadsafe(self._archived, archiver, outcome)

        archiver = Archiver(
            self._access,
            self._group,
            era=loaded.era,
            view=loaded.view,
            archived_op=loaded.archived,
            on_outcome=outcome_in_thread,
            archive_interval_ms=self._config.storage.archive_interval_ms,
            round_=stored_round(loaded.store, first_partition),
            idle_s=self._config.storage.idle_s or inf,
            history_days=self._config.storage.history_days,
            cluster_history_days=lambda: active_config(self._config).storage.history_days,
        )
        archiver.start()
        if loaded.op != loaded.archived:
            # it is not known which of these objects the archive lacks
            archiver.readd_all(loaded.op, loaded.store.snapshot())
        return archiver

    def _waiting(self, why: str, code: str) -> None:
        if why != self.problem:
            log.warning("worker.waiting", reason=why)
        self.problem = why
        self._is_awaiting_split = code == AwaitingSplit.code
        self._on_waiting(why, code)

    def promoted(
        self,
        view: int,
        take_snapshot: TakeSnapshot,
        enter_round: Callable[[int], None],
        wake_archivers: Callable[[], None],
    ) -> None:
        """Start writing to the archive, because this worker has become the primary."""
        assert self.archiver is not None
        self.problem = ""
        self._take_snapshot = take_snapshot
        self._enter_round = enter_round
        self._wake_archivers = wake_archivers
        self.archiver.promote(max(view, self._view))

    def demoted(self, commit: int, *, is_split: bool) -> None:
        """Continue as a backup, with the state as of op `commit`.

        If `is_split`, the archiver keeps running, because the new group waits for that state to be archived.
        Should another worker become the primary, the archive fences this one off.
        """
        assert self.archiver is not None and self.backup is not None
        self._take_snapshot = None
        self._enter_round = lambda number: None
        self._wake_archivers = lambda: None
        if not is_split:
            self.archiver.demote()
        self.backup.resume(commit)
        self.follow_split()

    @property
    def known_groups(self) -> list[int]:
        """Return the first partition of each group, if any group has been split."""
        return [] if self._groups is None else [*groups_in(self._groups).firsts]

    def follow_split(self) -> bool:
        """Drop the objects that a split has moved to another group. Return whether the layout has changed."""
        assert self.backup is not None
        store = self.backup.store
        image = next(store.images(GROUPS), None)
        if image == self._groups:
            return False
        self._groups = image
        self.backup.keep_partitions(*known_groups(store, self._config.groups).partitions(self._group))
        return True

    def _archived(self, archiver: Archiver, outcome: outcomes.Outcome) -> None:
        if archiver is not self.archiver:
            return
        match outcome:
            case outcomes.Flushed():
                self.problem = ""
            case outcomes.Down():
                log.warning("archive.down", error=outcome.error)
            case outcomes.Deposed():
                log.error("archive.deposed", view=outcome.view, era=outcome.era)
            case outcomes.WentBack() | outcomes.Overflowed():
                log.warning("archive.everything_again", outcome=type(outcome).__name__)
                if self._take_snapshot is not None:
                    self._take_snapshot(archiver.readd_all)
            case outcomes.RoundBegan():
                self._enter_round(outcome.round)
            case outcomes.Woke():
                self._wake_archivers()
            case outcomes.Behind():
                log.error("archive.ahead_of_us", archived=outcome.archived_op)

    async def stop(self, within_s: float, *, quickly: bool) -> None:
        """Stop the archiver. A primary flushes it first, unless `quickly`: the other replicas have the data
        too.
        """
        self.reclaimer.stop()
        if self._task is not None:
            self._task.cancel()
        if self.archiver is None:
            return
        was_primary = self._take_snapshot is not None
        self._take_snapshot = None
        if quickly:
            self.archiver.demote()
        status = await asyncio.to_thread(self.archiver.stop, 0.0 if quickly else within_s)
        if was_primary and not quickly and status.lag_ops:
            log.error("archive.incomplete", lag_ops=status.lag_ops, error=status.error)
