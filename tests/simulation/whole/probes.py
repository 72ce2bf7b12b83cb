"""Counts what the real code does, so that a batch can report what it has reached.

Each probe observes one call and changes nothing; MINIMA in `tests.simulation.whole.runner` names what must
not be zero.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from inspect import isgeneratorfunction
from typing import Any
from unittest.mock import patch

from partition.features.rooms.resumes import Resumes
from partition.features.sessions.replies import ReplySender
from partition.features.sessions.reply_cache import EVENT
from partition.features.sessions.session_registry import SessionRegistry
from partition.kernel.event_log import EventLog
from partition.kernel.outbox import Outbox
from partition.kernel.timers import Timers
from partition.serving.outbox_streams import OutboxStream
from partition.serving.retained_outputs import RetainedOutputs

Probe = Callable[..., None]


def _probes(count: Counter[str]) -> list[tuple[type, str, Probe]]:
    """(class, method, what to do with (result, self, *arguments)); a generator's results one by one."""
    loaded: set[int] = set()

    def repeated(result: Any, replies: Any, session: Any, key: Any, source: Any) -> None:
        kept = session.replies[key] is not None
        count["duplicates_answered" if kept else "duplicates_in_progress"] += 1

    def accepted(result: Any, outbox: Any, source: int, number: int) -> None:
        count["cursors_refused"] += not result

    def replayed(result: Any, retained: Any, boot: int, op: int) -> None:
        count["outputs_replayed"] += len(result)

    def missed(result: Any, events: Any, n: int) -> None:
        count["resumes_with_replay"] += events.kind == EVENT and bool(result[1])

    def resumed(result: Any, resumes: Any, resume: Any) -> None:
        count["rooms_resumed"] += 1

    def expired(result: Any, sessions: Any, now: float) -> None:
        count["expiries"] += len(result)

    def timers_loaded(result: Any, timers: Any) -> None:
        loaded.update(oid for oid, _ in timers._objects.of_kind("cs.timer"))

    def fired(result: Any, timers: Any, now: float) -> None:
        count["timers_fired"] += 1
        count["timers_after_failover"] += result.oid in loaded

    def couriers_sent(result: Any, courier: Any, outbox_messages: Any) -> None:
        numbers = {number for number, _ in outbox_messages if number}
        before = sent.setdefault((courier._group, courier.route.group), set())
        count["outbox_resent"] += len(numbers & before)
        before |= numbers

    sent: dict[tuple[int, int], set[int]] = {}
    return [
        (ReplySender, "repeat", repeated),
        (Outbox, "accept", accepted),
        (RetainedOutputs, "after", replayed),
        (EventLog, "since", missed),
        (Resumes, "_on_resume", resumed),
        (SessionRegistry, "expired", expired),
        (Timers, "load", timers_loaded),
        (Timers, "due", fired),
        (OutboxStream, "send", couriers_sent),
    ]


@contextmanager
def counting(coverage: Counter[str]) -> Iterator[None]:
    """Count into `coverage` for the duration of the block."""
    with ExitStack() as stack:
        for owner, name, probe in _probes(coverage):
            stack.enter_context(patch.object(owner, name, _watched(getattr(owner, name), probe)))
        yield


def _watched(original: Callable[..., Any], probe: Probe) -> Callable[..., Any]:
    def watched(self: Any, *arguments: Any) -> Any:
        result = original(self, *arguments)
        probe(result, self, *arguments)
        return result

    def watched_each(self: Any, *arguments: Any) -> Iterator[Any]:
        for result in original(self, *arguments):
            probe(result, self, *arguments)
            yield result

    return watched_each if isgeneratorfunction(original) else watched
