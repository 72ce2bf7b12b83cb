"""Counts the stored timers, calls and jobs that a new version cannot run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgpack

from connserver.plugin.impacts import Impact
from partition.callbacks.plugin_table import is_client_call
from partition.features.background.jobs import Job
from partition.features.scheduling.sweeps import StoredSweep
from partition.features.sessions.session import StoredSession
from partition.kernel.calls import Continuation
from partition.kernel.loans import StoredLoan
from partition.kernel.work import Waiter
from partition.messages.decoding import read_operation
from partition.messages.operations import Borrow, CallObject
from partition.messages.world_operations import CallEntity
from partition.objects.kinds import TIMER
from partition.versions.impact.arguments import Argument, ArgumentTest
from partition.versions.impact.census import Census
from partition.versions.impact.outline import Outline

Work = tuple[str, str, Mapping[str, Any] | None]
"""A noun, the stored name of the handler, and the arguments if they are known."""

MAX_TESTED_VALUES: Final = 50_000
MAX_TESTED_BYTES: Final = 4 << 20
"""Limits on the distinct arguments that are passed to the new version."""


def stranded_work(old: Outline, new: Outline, census: Census, test: ArgumentTest) -> Iterator[Impact]:
    """Count the work whose handler is removed, or no longer accepts its arguments."""
    changed = {name for name, parameters in old.handlers.items() if new.handlers.get(name) != parameters}
    rechecked = set(new.plugins) - set(old.plugins)
    # A rename with a mistyped old name leaves work stranded that it was meant to rescue.
    rechecked |= new.with_renames & {name.partition(".")[0] for name in new.handlers.keys() - old.handlers}
    if not changed and not rechecked:
        return
    counts: Counter[tuple[str, str]] = Counter()
    retyped = _RetypedArguments()
    for noun, name, arguments in _stored_work(census):
        if name not in changed and name.partition(".")[0] not in rechecked:
            continue
        if name not in new.handlers:
            counts[_removed(name, new), noun] += 1
        elif arguments is not None:
            for key, parameter in new.handlers[name].items() - old.handlers.get(name, {}).items():
                if key in arguments:
                    retyped.add(noun, (name, key, msgpack.packb(arguments[key])))
                elif parameter.is_required:
                    text = f"{name} requires the argument {key}, which is missing in {{}}; give it a default."
                    counts[text, noun] += 1
    for (text, noun), count in (counts + retyped.rejected(test)).items():
        yield Impact(text, noun, count, is_partial=census.is_partial)
    yield Impact("Parameters have changed, and {} could not be tested.", "stored argument", retyped.untested)


class _RetypedArguments:
    """Counts the distinct values that are stored for changed parameters."""

    def __init__(self) -> None:
        self.untested = 0
        self._counts: Counter[tuple[str, Argument]] = Counter()
        self._size = 0

    def add(self, noun: str, argument: Argument) -> None:
        if (noun, argument) not in self._counts:
            if len(self._counts) >= MAX_TESTED_VALUES or self._size >= MAX_TESTED_BYTES:
                self.untested += 1
                return
            self._size += len(argument[2])
        self._counts[noun, argument] += 1

    def rejected(self, test: ArgumentTest) -> Counter[tuple[str, str]]:
        rejected: Counter[tuple[str, str]] = Counter()
        results = test([argument for _, argument in self._counts]) if self._counts else []
        for ((noun, (name, key, _)), count), fits in zip(self._counts.items(), results, strict=True):
            if not fits:
                text = (
                    f"{name} rejects the argument {key} of {{}}; accept the old values until they have run."
                )
                rejected[text, noun] += count
        return rejected


def _removed(name: str, new: Outline) -> str:
    text = f"Removing {name.rpartition('/')[2]} leaves {{}} without a handler."
    plugin, _, method = name.partition(".")
    if is_client_call(name):
        return f"{text} To let them run, keep the method until `cs-cluster status` lists no waits."
    if plugin in new.plugins:
        return f'{text} If you renamed it, add plugin.migrate(methods={{"{method}": "NEW NAME"}}).'
    return text


def _stored_work(census: Census) -> Iterator[Work]:
    for noun, kind, field in (
        ("pending call", Continuation.KIND, "then"),
        ("unfinished `ctx.each` call", StoredSweep.KIND, "method"),
        ("job", Job.KIND, "function"),
        ("timer", TIMER, "method"),
    ):
        for fields in census.read(kind):
            yield noun, fields.get(field, ""), fields.get("arguments")
    for fields in census.read(StoredLoan.KIND):
        yield "loan", fields["loan"]["method"], None
    for fields in census.read(Waiter.KIND):
        match read_operation(fields["operation"]):
            case (CallObject() as call) | CallEntity(call=call) | Borrow(call=call):
                yield "pending call", call.method, call.arguments
    for fields in census.read(StoredSession.KIND):
        for method in set(fields.get("hears", {}).values()):
            yield "bot", method, None
