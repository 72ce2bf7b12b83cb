"""`IndexBuilder`: builds the indexes that plugins declare in small steps, while the worker keeps serving."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from connserver.errors import PluginLoadError
from partition.objects.memory import MemoryLimit
from partition.objects.schema.kinds import Kinds
from partition.process.polled_command import PolledCommand
from partition.serving.backup import Backup

INDEX_BATCH_OBJECTS = 256
"""The number of objects that are indexed in one turn, which takes a few milliseconds."""


class IndexBuilder:
    """`backup()` returns the worker's state, or None while it is loading."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, backup: Callable[[], Backup | None], memory: MemoryLimit | None
    ) -> None:
        self._loop = loop
        self._backup = backup
        self._memory = memory

    def complete(self) -> None:
        """Build the search indexes in the background, as far as they fit. Only searches wait for that."""
        if self._memory is not None and self._memory.is_nearly_exhausted():
            return
        backup = self._backup()
        if backup is None:
            return
        has_more = backup.store.read_search_indexes(INDEX_BATCH_OBJECTS)
        if has_more:
            self._loop.call_soon(self.complete)

    async def build(self, kinds: Kinds, memory: MemoryLimit | None = None) -> None:
        """Build new indexes in small steps, so that the first lookup does not block the worker.

        With `memory`, raises PluginLoadError if they do not fit, before an allocation can fail.
        """
        while (backup := self._backup()) is not None:
            has_more = backup.store.read_indexes(kinds, INDEX_BATCH_OBJECTS)
            if not has_more:
                return
            if memory is not None and memory.is_nearly_exhausted():
                raise _indexes_too_large(memory)
            await asyncio.sleep(0)

    async def prepare(self, kinds: Kinds, running: Kinds, command: PolledCommand) -> None:
        """Build a change's indexes. Those for searches stop before their memory would turn players away."""
        memory = self._memory
        started = self._loop.time()
        await self.build(kinds, memory)
        while (backup := self._backup()) and backup.store.read_search_indexes(INDEX_BATCH_OBJECTS, kinds):
            if memory is not None and _is_near_limit(memory):
                adds_indexes = _search_orders(kinds) > _search_orders(running)
                if adds_indexes:
                    raise _indexes_too_large(memory)
                return  # a repair must stay possible, and the switch frees the former indexes
            command.report(f"building search indexes for {self._loop.time() - started:.0f} s")
            await asyncio.sleep(0)


def _is_near_limit(memory: MemoryLimit) -> bool:
    used = memory.measure()  # updates `is_near`
    return bool(used) and memory.is_near


def _search_orders(kinds: Kinds) -> int:
    return sum(len(kind.search) for kind in kinds.searchable())


def _indexes_too_large(memory: MemoryLimit) -> PluginLoadError:
    return PluginLoadError(
        f"the plugin's new indexes do not fit into the worker's {memory.limit >> 20} MiB; raise "
        "`worker_memory_mb` in `[limits]` and run `cs-cluster apply` first; nothing was changed"
    )
