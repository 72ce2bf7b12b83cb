"""Counts the stored timers, calls and jobs that a new version cannot run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator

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
from partition.versions.impact.census import Census
from partition.versions.impact.outline import Outline

Work = tuple[str, str, Collection[str] | None]
"""A noun, the stored name of the handler, and the names of the arguments if they are known."""


def stranded_work(old: Outline, new: Outline, census: Census) -> Iterator[Impact]:
    """Count the work whose handler is removed, or gains a parameter without a default."""
    changed = {
        name
        for name, required in old.handlers.items()
        if name not in new.handlers or not set(new.handlers[name]).issubset(required)
    }
    attached = set(new.plugins) - set(old.plugins)
    if not changed and not attached:
        return
    counts: Counter[tuple[str, str]] = Counter()
    for noun, name, arguments in _stored_work(census):
        if name not in changed and name.partition(".")[0] not in attached:
            continue
        if name not in new.handlers:
            counts[_removed(name, new), noun] += 1
        elif arguments is not None and (missing := set(new.handlers[name]).difference(arguments)):
            text = (
                f"{name} requires the argument {min(missing)}, which is missing in {{}}; give it a default."
            )
            counts[text, noun] += 1
    for (text, noun), count in counts.items():
        yield Impact(text, noun, count, is_partial=census.is_partial)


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
