"""Loads the group's state when a worker starts: from the archive, the primary or a checkpoint.

The primary is asked if the archive is down, or older than the start of the log, as a replaced database is.
Without a primary, the node's checkpoint is used if it has one.
If the archive belongs to another cluster and there is no primary, the group starts empty at op 0 and replays
its log, provided that the log is complete.

Loading is retried until it succeeds, and always yields the complete state as of one op. The archive is read
in a thread, so that the event loop is not blocked.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Iterator
from functools import partial

from msgspec import Struct

from connserver import telemetry
from connserver.cluster.codec import decode, encode
from connserver.cluster.messages import GetSnapshot, Image, RouteEntry, SnapshotPart
from connserver.errors import AwaitingSplit, StorageError, WireError
from connserver.storage.checkpoints import Checkpoint
from connserver.storage.ownership import ArchiveAccess, ForeignArchive
from connserver.transport import channels, sockets
from partition.archive.sql import Snapshot, open_snapshot
from partition.objects.store import Store
from partition.objects.tables.bulk_load import BulkLoad
from partition.process.main_thread import run_in_main_thread
from partition.serving.snapshots import SnapshotReceiver

RETRY_S = 0.5
"""Time between attempts."""

FAST_RETRY_S = 0.02
"""The retry interval for FAST_RETRY_WINDOW_S after a route change. A group may have been split, and its
worker may be writing the new group's state to the archive.
"""

FAST_RETRY_WINDOW_S = 1.0

ARCHIVE_TIMEOUT_S = 1.0
"""If the archive sends nothing for this long, the primary is asked too: a hung archive takes seconds to fail.

An archive that is merely sending a large group is left to finish, because two copies may not fit into memory.
"""

LIBPQ_MEMORY_ERRORS = ("out of memory for query result", "cannot allocate memory for input buffer")
"""How libpq reports that this process, not the server, has no memory left."""

TICK_S = 0.1

log = telemetry.get_logger(__name__)


class LoadedState(Struct, frozen=True):
    """The state as of `op` in `era`. The archive has it through op `archived`, and is in `view`."""

    store: Store
    op: int
    era: int
    archived: int
    view: int = 0


class StateLoader:
    """Loads the state of a group.

    `route()` returns the route to the primary, and `required()` the oldest acceptable (era, op), where the
    log begins. `on_waiting(why, code)` is called after each failed attempt, and `on_prepared(store)` with the
    objects of a new group before the split that creates it. `split_again(access)` splits groups in an archive
    that `recover` has rewound to before their split. `on_progress` receives the number of objects read.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        context: sockets.Context,
        access: ArchiveAccess,
        group: int,
        endpoint: str,
        route: Callable[[], RouteEntry | None],
        required: Callable[[], tuple[int, int]],
        on_waiting: Callable[[str, str], None],
        on_prepared: Callable[[Store], object],
        split_again: Callable[[ArchiveAccess], object],
        on_progress: Callable[[int], None] = lambda objects: None,
        checkpoints: Callable[[], list[Checkpoint]] = list,
    ) -> None:
        self._loop = loop
        self._context = context
        self.is_foreign = False
        """Whether the archive belonged to another cluster when it was last read."""
        self._access = access
        self._routed: asyncio.Future[None] | None = None
        """Ends the pause between two attempts early, when a route changes."""
        self._changing_until = 0.0
        """The loop time until which FAST_RETRY_S applies."""
        self._group = group
        self._endpoint = endpoint
        self._route = route
        self._required = required
        self._on_waiting = on_waiting
        self._on_prepared = on_prepared
        self._prepared = Store(), 0
        """The objects that were read ahead of the split that creates this group, and the round at that
        time.
        """
        self._split_again = split_again
        self._on_progress = on_progress
        self._checkpoints = checkpoints
        self._steps = 0
        """Counts the batches and other steps of loading, to tell a large archive from a hung one."""
        self._primary_sends = False
        """Whether the primary is sending the state in this attempt, which ends a read of the archive."""

    async def load(self) -> LoadedState:
        """Load a state that is new enough for the log."""
        while True:
            loaded = await self._try()
            if loaded is not None and not self._is_new_enough(loaded):
                del loaded  # two copies may not fit into memory
                loaded = await self._without_archive()
            if loaded is not None and self._is_new_enough(loaded):
                return loaded
            await self._pause()

    async def _pause(self) -> None:
        """Wait for the next attempt."""
        self._routed = self._loop.create_future()
        is_changing = self._loop.time() < self._changing_until
        await asyncio.wait([self._routed], timeout=FAST_RETRY_S if is_changing else RETRY_S)

    def routed(self) -> None:
        """A route has changed."""
        self._changing_until = self._loop.time() + FAST_RETRY_WINDOW_S
        if self._routed is not None and not self._routed.done():
            self._routed.set_result(None)

    def _is_new_enough(self, loaded: LoadedState) -> bool:
        era, op = self._required()
        if (loaded.era, loaded.op) >= (era, op):
            return True
        self._on_waiting(
            f"the archive is at op {loaded.op} of era {loaded.era}, but the group's log begins only after op "
            f"{op} of era {era}; waiting for a node that has the rest. If the database was replaced and no "
            "node has, bring the old one back, or restore a backup with `cs-cluster up --from FILE`",
            "",
        )
        return False

    async def _try(self) -> LoadedState | None:
        self._primary_sends = False
        reading = asyncio.ensure_future(asyncio.to_thread(self._read_archive))
        steps_before = -1
        while not reading.done() and self._steps != steps_before:
            steps_before = self._steps
            await asyncio.wait([reading], timeout=ARCHIVE_TIMEOUT_S)
        if not reading.done():  # the archive has sent nothing for ARCHIVE_TIMEOUT_S
            reading.add_done_callback(_ignore_outcome)
            snapshot = await self._from_primary()
            if snapshot is not None:
                return snapshot
        self.is_foreign = False
        try:
            return await reading
        except StorageError as error:
            if any(text in str(error) for text in LIBPQ_MEMORY_ERRORS):
                raise MemoryError from error
            self.is_foreign = isinstance(error, ForeignArchive)
            self._on_waiting(str(error), error.code if isinstance(error, AwaitingSplit) else "")
        loaded = await self._without_archive()
        if loaded is None and self.is_foreign:
            return self._from_log()
        return loaded

    async def _without_archive(self) -> LoadedState | None:
        loaded = await self._from_primary()
        if loaded is None:
            loaded = await self._from_checkpoint()
        return loaded

    async def _from_checkpoint(self) -> LoadedState | None:
        usable = [each for each in self._checkpoints() if (each.era, each.op) >= self._required()]
        if not usable:
            return None
        checkpoint = usable[-1]
        try:
            store = await asyncio.to_thread(self._read_checkpoint, checkpoint)
        except OSError as error:
            log.error("checkpoint.unreadable", file=str(checkpoint.path), reason=str(error))
            return None
        log.warning("worker.loaded_from_checkpoint", op=checkpoint.op, objects=len(store))
        return LoadedState(store, checkpoint.op, checkpoint.era, archived=0)

    def _read_checkpoint(self, checkpoint: Checkpoint) -> Store:
        load = self._new_load()
        for images in checkpoint.read():
            load.add(images)
        return load.finish()

    def _from_log(self) -> LoadedState | None:
        """The state before the first entry of the log, if the log has entries and may begin there."""
        era, op = self._required()
        if op or not self._access.has_log:
            return None
        log.warning("worker.loads_from_log", era=era)
        return LoadedState(Store(), 0, era, archived=0)

    def _read_archive(self) -> LoadedState:
        with open_snapshot(self._access, self._group) as snapshot:
            if snapshot.comes_from is not None and not snapshot.lacks_split:
                self._prepare(self._read_objects(snapshot), snapshot)
                snapshot.renew()  # that took some time, in which the split may even have happened
            if not snapshot.lacks_split:
                store = self._read_objects(snapshot)
                if snapshot.comes_from is not None:
                    self._prepared = store, snapshot.round
                    raise AwaitingSplit(snapshot.comes_from)
                op = snapshot.archived_op
                return LoadedState(store, op, snapshot.era, op, snapshot.view)
        # `recover` has rewound the objects to before a split that the tables still list.
        log.warning("worker.divides_again")
        self._split_again(self._access)
        return self._read_archive()

    def _read_objects(self, snapshot: Snapshot) -> Store:
        """Read all objects or, if they were prefetched before a split, only those changed since then."""
        store, since = self._prepared
        self._prepared = Store(), 0
        if since > snapshot.unknown_upto:
            self._read_steps(map(store.load, snapshot.batches(since)))
            return store
        del store  # two copies may not fit into memory
        load = self._new_load()
        self._read_steps(snapshot.read_into(load))
        return load.finish()

    def _read_steps(self, steps: Iterator[None]) -> None:
        for _ in steps:
            if self._primary_sends:
                raise StorageError("PostgreSQL answered more slowly than the group's primary")
            self._steps += 1

    def _new_load(self) -> BulkLoad:
        return BulkLoad(partial(run_in_main_thread, self._loop), self._advance)

    def _advance(self, objects: int) -> None:
        self._steps += 1
        self._on_progress(objects)

    def _prepare(self, store: Store, snapshot: Snapshot) -> None:
        """Keep the prefetched objects of a group that a split will create, and load its plugins."""
        copied = snapshot.fixed()
        store.load(copied)
        self._on_prepared(store)
        # The objects with fixed IDs were added only for loading the plugins, so delete them again.
        store.load(Image(image.oid, image.kind, image.schema, None) for image in copied)
        self._prepared = store, snapshot.round

    async def _from_primary(self) -> LoadedState | None:
        route = self._route()
        if route is None or route.state != "ready":
            return None
        is_another_worker = route.endpoint not in ("", self._endpoint)
        if not is_another_worker:
            return None
        load = self._new_load()
        fetch = _SnapshotFetch(self._loop, self._context, self._group, route.endpoint, load, self._on_part)
        try:
            received = await fetch.finished()
        finally:
            fetch.close()
        if received is None:
            return None
        store = await asyncio.to_thread(load.finish)
        log.info("worker.loaded_from_primary", op=received.op, objects=len(store))
        return LoadedState(store, received.op, received.era, received.archived)

    def _on_part(self) -> None:
        self._primary_sends = True


class _SnapshotFetch:
    """Fetches one snapshot from the primary's worker, over a socket of its own.

    Each part goes into `load` as it arrives, so that the group is never in memory twice.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        context: sockets.Context,
        group: int,
        endpoint: str,
        load: BulkLoad,
        on_part: Callable[[], None],
    ) -> None:
        self._on_part = on_part
        self._loop = loop
        self._load = load
        request = secrets.randbits(62)
        self._receiver = SnapshotReceiver(group, request, loop.time())
        self._end: asyncio.Future[None] = loop.create_future()
        identity = b"snapshot:%d:%x" % (group, request)
        self._channel = channels.connect(
            loop,
            context,
            identity,
            endpoint,
            self._received,
            on_chunk=lambda: self._receiver.hears(loop.time()),
        )
        self._timer = loop.call_soon(self._tick)

    async def finished(self) -> SnapshotReceiver | None:
        """Wait for the complete snapshot; None if the primary does not respond."""
        await self._end
        return self._receiver if self._receiver.done else None

    def close(self) -> None:
        self._timer.cancel()
        self._channel.close()

    def _tick(self) -> None:
        now = self._loop.time()
        if self._receiver.timed_out(now):
            self._finish()
            return
        self._send(self._receiver.tick(now))
        self._timer = self._loop.call_later(TICK_S, self._tick)

    def _send(self, request: GetSnapshot | None) -> None:
        if request is not None:
            self._channel.send(encode(request))

    def _received(self, payload: bytes) -> None:
        try:
            part = decode(payload)
        except WireError:
            return
        if isinstance(part, SnapshotPart):
            self._send(self._receiver.receive(part, self._loop.time()))
            self._on_part()
            self._load.add(self._receiver.images)
            self._receiver.images.clear()
            if self._receiver.done:
                self._finish()

    def _finish(self) -> None:
        if not self._end.done():
            self._end.set_result(None)


def _ignore_outcome(reading: asyncio.Future[LoadedState]) -> None:
    """Prevents asyncio's warning about an exception that was never read."""
    if not reading.cancelled():
        reading.exception()
