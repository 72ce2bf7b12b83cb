"""Answers `SearchPartitions` as timed work, one bounded step at a time."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from operator import attrgetter
from typing import Any, Final

from msgspec import Struct

from connserver.errors import ClientError, PluginLoadError
from connserver.limits import SEARCH_PAGE_BYTES, SEARCH_TIMEOUT_S
from connserver.plugin.unfinished import finished
from connserver.protocol.ids import partition_of
from connserver.protocol.model import pack
from connserver.protocol.records import replace
from partition.context.checks import require_read_only
from partition.context.context import RunContext
from partition.context.searches import form_of
from partition.features.core import Core
from partition.kernel.crash_guard import guarded
from partition.kernel.handlers import policies
from partition.kernel.handlers.invocation import Invocation, missing_method
from partition.kernel.handlers.methods import Method
from partition.kernel.suspects import key_of
from partition.messages.operations import Refusal
from partition.messages.search_operations import Matches, SearchPartitions
from partition.objects.schema.kinds import Kind
from partition.objects.search.keys import id_in
from partition.objects.search.selection import Scan

BUILD_STEP_OBJECTS: Final = 64

CHEAP_SCAN_BATCHES: Final = 8
"""A longer scan shows a whole page despite its share, because a second question would repeat the scan."""

VERSIONS_DIFFER: Final = "the groups run different versions of the game"


def unavailable(why: str) -> Refusal:
    """Not the error `unavailable`, which clients repeat by themselves, because the handler has committed."""
    return Refusal(
        "refused", f"the search cannot be completed: {why}; try again", "search_unavailable", 1_000
    )


def is_full(items: int, size: int, limit: int) -> bool:
    """Whether a page ends. One rule for groups and for the merge ensures that no group has sent too few."""
    return items >= limit or size >= SEARCH_PAGE_BYTES


class _Answer(Struct):
    """An answer in progress. `deadline` is in world time, and `used_s` is what its steps have taken."""

    question: SearchPartitions
    deadline: float
    steps: Iterator[None]
    """Each `next` does a bounded amount of work. The last one sends the `Matches`."""
    used_s: float = 0.0


class Responder:
    """`running` has the unanswered questions, by their search and first partition."""

    def __init__(self, core: Core) -> None:
        self.running: dict[tuple[int, int], _Answer] = {}
        self._core = core
        self._store = core.dispatcher.store
        core.router.handle(SearchPartitions, self._on_question)

    def _on_question(self, question: SearchPartitions) -> None:
        first, last = self._core.router.groups.partitions(self._core.number)
        if first <= question.first <= last:
            own = replace(question, last=min(question.last, last))
            deadline = self._core.turn.world_time + SEARCH_TIMEOUT_S
            self.running.setdefault((own.origin, own.first), _Answer(own, deadline, self._answer(own)))

    def plugins_changed(self) -> None:
        """Begin all answers again, with the new kinds and indexes."""
        for answer in self.running.values():
            answer.steps = self._answer(answer.question)

    def step(self) -> None:
        """Continue the answer that has had the least time, so that expensive ones do not delay cheap ones."""
        answer = min(self.running.values(), key=attrgetter("used_s"))
        clock = self._core.host.stopwatch
        started = clock()
        # A step yields None, so `next` is true only when none is left.
        if self._core.turn.world_time >= answer.deadline or next(answer.steps, "finished"):
            del self.running[answer.question.origin, answer.question.first]
        answer.used_s += clock() - started

    def _answer(self, question: SearchPartitions) -> Iterator[None]:
        search = question.search
        matches = Matches(question.origin, question.first, question.last)
        kind = self._core.dispatcher.plugins.kinds.by_name.get(search.kind)
        paths = {path for entry in kind.search for path in entry} if kind is not None else set()
        if kind is not None and paths.issuperset(search.selection.paths) and hasattr(kind.cls, search.show):
            try:
                matches = yield from self._find(question, kind, matches)
            except ClientError as error:
                matches = replace(matches, error=Refusal.of(error))
        elif kind is not None or self._store.count(search.kind):
            matches = replace(matches, error=unavailable(VERSIONS_DIFFER))
        self._core.turn.answers_query = True
        self._core.router.send_volatile(question.origin, matches)

    def _find(
        self, question: SearchPartitions, kind: Kind, matches: Matches
    ) -> Generator[None, None, Matches]:
        """Return `matches` with this group's page, yielding after each step. Raises ClientError."""
        search = question.search
        index = self._store.search_index(kind)
        if not index.collections.isdisjoint(search.selection.ranges):
            # A range needs a single value. The field has one in the searcher's version, but not in this one.
            return replace(matches, error=unavailable(VERSIONS_DIFFER))
        while not index.is_complete:
            if (memory := self._core.dispatcher.memory) is not None and memory.is_nearly_exhausted():
                raise memory.refusal(f"the search index of the kind {kind.name}")
            index.build(BUILD_STEP_OBJECTS)
            yield
        show = self._method(kind, search.show)
        partitions = range(question.first, question.last + 1)
        rows: list[tuple[bytes, bytes]] = []
        size = batches = 0
        has_more = False
        for key in Scan(index, search.selection, partitions, search.limit + 1):
            if key is None:
                batches += 1
            elif is_full(len(rows), size, search.limit):
                has_more = True
                break
            elif 0 < question.share <= len(rows) and batches <= CHEAP_SCAN_BATCHES:
                has_more = True
                matches = replace(matches, stopped_at=key)
                break
            elif item := self._show(show, id_in(key), question):
                rows.append((key, item))
                size += len(item)
            yield
        return replace(
            matches,
            rows=tuple(rows),
            has_more=has_more,
            differs=form_of(kind, search.selection.paths) != search.form,
            is_converted=not index.converted.isdisjoint(search.selection.paths),
        )

    def _method(self, kind: Kind, name: str) -> Method:
        """Wrap a kind's `show` method as a read-only handler, which takes the ID of the object."""
        label = f"{kind.plugin}.{kind.cls.__name__}.{name}"
        read_only = f"{label} shows an object in a search, so it must not change or send anything"
        is_room = kind.name in self._core.dispatcher.plugins.rooms

        def show(context: RunContext, oid: int) -> dict[str, Any] | None:
            try:
                live = context.transaction.get(oid)
            except PluginLoadError:
                return None  # one unreadable object must not fail everybody's searches
            if is_room and live is not None and self._core.rooms.privacy(live.named):
                return None
            item = finished(getattr(live, name)(context))
            require_read_only(context, read_only)
            return {"item": item}

        version = self._core.dispatcher.plugins.plugins[kind.plugin]
        return replace(missing_method(label), plugin=kind.plugin, version=version, function=show)

    def _show(self, show: Method, oid: int, question: SearchPartitions) -> bytes:
        """Return the packed result of `show`, or nothing for an omitted object. Raises ClientError."""
        key = key_of("search", str(oid), show.name, show.plugin, show.version)
        if error := guarded(self._core.host.crash_guard, key, show.name, show.plugin, show.version):
            raise error
        self._store.pack_excess()
        # The object is not `me`, which would have to wait for its loan.
        outcome = self._core.executor.execute_now(
            Invocation(policies.SHOW, show, None, question.caller, None, (oid,), partition=partition_of(oid))
        )
        if outcome.error is not None:
            raise outcome.error
        return pack(outcome.result) if isinstance(outcome.result, dict) else b""
