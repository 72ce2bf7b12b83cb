"""Gives the work that follows from a timer the same identity when a restore runs that timer again.

An *ancestry* is a 64-bit hash. A timer gets a new one when it is set. Each run of a handler derives its own
from that of its `Caller`, and passes a further one to each of its calls, timers and jobs. A job's ID follows
from that. A webhook in the ledger has the ancestry of its key. Other work has 0, and its jobs get random IDs.

A restored game can take another course. Work is therefore identified by its target, method and arguments,
and not by its position: a prize for another winner is another job, and one more call shifts no others.

Stored timers and calls have ancestries, so a change of these hashes would change the IDs of their jobs.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from hashlib import blake2b
from typing import Any

from connserver.protocol.records import pack_record
from partition.kernel.handlers.effects import Background, Call, CallEffect, EachObject, SetTimer, StartJob
from partition.kernel.handlers.handler_context import HandlerContext


def derive(*parts: object) -> int:
    """Return the ancestry that these plain values identify."""
    return int.from_bytes(blake2b(pack_record(list(parts)), digest_size=8).digest(), "big")


def ancestry_of_run(context: HandlerContext) -> int:
    """Tell apart the handlers that share a caller: a call and its `then`, or the runs of a `ctx.each`."""
    me = context.targets[0].oid if context.targets else 0
    return derive(context.caller.ancestry, me, context.method.name)


class Descendants:
    """Derives the ancestries of the work that one run starts. Equal pieces of work are numbered."""

    def __init__(self, ancestry: int) -> None:
        self._ancestry = ancestry
        self._counts: Counter[int] = Counter()

    def of_work(self, target: object, method: str, arguments: Mapping[str, Any]) -> int:
        """Return the ancestry of the next piece of work."""
        work = derive(self._ancestry, target, method, sorted(arguments.items()))
        self._counts[work] += 1
        return derive(work, self._counts[work])

    def of_effect(self, effect: CallEffect) -> int:
        """Like `of_work`. An effect that could run one handler several times, such as a message, gets 0."""
        match effect:
            case Call():
                # A stored hash would confirm a guess at a password.
                plain = {key: value for key, value in effect.arguments.items() if key not in effect.sensitive}
                return self.of_work(effect.target, effect.method, plain)
            case EachObject():
                return self.of_work(effect.kind, effect.method, effect.arguments)
            case SetTimer():
                # With the due time, or tomorrow's prize would get the ID of one that was paid yesterday.
                return self.of_work((effect.name, effect.due), effect.method, effect.arguments)
            case StartJob():
                return self.of_work(effect.then, effect.function, effect.arguments)
            case Background():
                return self.of_work(effect.then, effect.function, {})  # any argument may be sensitive
        return 0
