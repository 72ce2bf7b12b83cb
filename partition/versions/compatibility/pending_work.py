"""Tests timers, calls, jobs and awaited results with the new version's handlers."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

import msgpack

from connserver.cluster.findings import Finding, Severity
from connserver.cluster.messages import Image
from connserver.errors import ClientError
from connserver.plugin.results import Result
from connserver.storage.outbox_state import OUTBOX_MESSAGE
from partition.declared.plugin_table import PluginTable
from partition.features.background.jobs import Job
from partition.features.scheduling.sweeps import StoredSweep
from partition.features.sessions.session import StoredSession
from partition.kernel.calls import Continuation
from partition.kernel.handlers.arguments import RESULT
from partition.kernel.handlers.methods import DurableFunction, Method, is_client_call
from partition.kernel.waiting.loans import StoredLoan
from partition.kernel.waiting.work import Waiter
from partition.objects.schema.former_forms import FormerForms
from partition.objects.schema.kinds import STORED_ANSWER, TIMER
from partition.objects.stored_form import readable
from partition.versions.compatibility.declarations import Declarations, stored_handlers
from partition.versions.compatibility.differences import HARMFUL, SILENT, Difference, Effect
from partition.versions.compatibility.findings import (
    Tally,
    cause_of_failure,
    deletion_sentences,
    rewriting_sentence,
    sentence,
    silent_changes,
    unmigrated_sentence,
)
from partition.versions.compatibility.record_defaults import edited_defaults
from partition.versions.compatibility.round_trips import TripBudget, conversion_trips, rewritten
from partition.versions.compatibility.shapes import ANY

NOUNS: Final = {
    TIMER: "timer",
    Job.KIND: "job",
    Continuation.KIND: "pending call",
    Waiter.KIND: "pending call",
    OUTBOX_MESSAGE: "cross-group call",
    STORED_ANSWER: "unfinished HTTP request",
    StoredSweep.KIND: "unfinished `ctx.each` call",
    StoredLoan.KIND: "loan",
    StoredSession.KIND: "bot",
}
"""The kinds of system objects that can name a handler, each with the noun by which messages count them."""

OPERATIONS: Final = {Waiter.KIND: "operation", OUTBOX_MESSAGE: "body"}
"""The fields that hold a packed operation."""

_NO_RESULT: Final = Result(None)
NESTED: Final = frozenset({"call", "result", "timers", "loan", "progress", "awaited", "job"})
"""The fields that lead to further records. Other maps are not searched, because players can fill them."""


def records_in(image: Image) -> Iterator[dict[str, Any]]:
    """Yield a system object's own record, and those nested in it.

    Going by structure finds a call or timer in whichever operation carries it, such as an entity's handover.
    """
    pending: list[Any] = [fields for _, fields in readable([image])]
    if pending and image.kind in OPERATIONS:
        with suppress(ValueError, KeyError):  # the running version discards a damaged operation too
            pending = [msgpack.unpackb(pending[0][OPERATIONS[image.kind]], strict_map_key=False)]
    while pending:
        if isinstance(value := pending.pop(), dict):
            yield value
            pending += (each for name, each in value.items() if name in NESTED)
        elif isinstance(value, list):
            pending += value


def _handlers_of(kind: str, record: dict[str, Any]) -> set[str]:
    """Return the stored names of the handlers that a record will run."""
    if kind == StoredSession.KIND:
        return set(record.get("hears", {}).values())  # a bot's handlers for messages
    if record.get("op") == "room.call":
        return set()  # its `method` is the name that a client has sent
    is_call = isinstance(record.get("arguments"), dict)
    if not is_call and kind != StoredLoan.KIND:
        return set()
    names = [record.get("method"), record.get("function")]
    if kind != Job.KIND:  # a job's `then` has a continuation of its own
        names.append(record.get("then"))
    return {name for name in names if isinstance(name, str)}


def current_arguments(
    kind: str, record: dict[str, Any], running: Mapping[str, Method | DurableFunction]
) -> dict[str, Any]:
    """Return a record's arguments as each of its running handlers reads them, if they have a former form."""
    arguments = record.get("arguments", {})
    current = {}
    for name in _handlers_of(kind, record) & running.keys():
        with suppress(ClientError):
            if (translated := running[name].signature.translated(arguments)) != arguments:
                current[name] = translated
    return current


class WorkScan:
    """`differences` has the handlers of the changed plugins that both versions declare."""

    def __init__(
        self,
        table: PluginTable,
        old: Declarations,
        new: Declarations,
        differences: Mapping[str, list[Difference]],
        tally: Tally,
        trips: TripBudget,
        is_rollback: bool,
    ) -> None:
        self._table = table
        self._old = old.handlers
        self._redefined = new.redefined_since(old)
        self._handlers = stored_handlers(table)
        self._tally = tally
        running = {name for name, each in old.handlers.items() if each.is_running}
        self._removed = running - new.handlers.keys()
        self._defaults = {
            name: [] if is_rollback else edited_defaults(old.handlers[name], new.handlers[name])
            for name in differences
        }
        self._differences = {name: each for name, each in differences.items() if each or self._defaults[name]}
        self._trips = trips
        self._conversions = {
            name: conversion_trips(each, table.former_forms.get(new.handlers[name].plugin) or FormerForms())
            for name, each in self._differences.items()
        }
        self._of_results: dict[str, list[Difference]] = {}
        """By handler, the differences in the type of the `result` that it gets as a `then`."""
        for name, of_handler in differences.items():
            of_result = [each for each in of_handler if each.place.old[:1] == (RESULT,)]
            had_result = RESULT in old.handlers[name].shape.slots
            if of_result and had_result and self._handlers[name].signature.result:
                self._of_results[name] = of_result
        # A new plugin, or a rename with a mistyped old name, can leave work stranded that it should rescue.
        with_new_handlers = {new.handlers[name].plugin for name in new.handlers.keys() - running}
        attached = set(table.plugins) - set(old.plugins)
        self._rechecked = attached | (with_new_handlers & table.with_renames)
        self.is_unchanged = not (self._removed or self._rechecked) and all(
            new.is_unchanged(new.handlers[name], old.handlers[name], old) for name in self._differences
        )

    @property
    def can_destroy(self) -> bool:
        """Whether work may run with other values than it was given. Work that cannot run is only parked."""
        if any(each.is_undone for of_handler in self._conversions.values() for each in of_handler):
            return True
        effects = {each.effect for of_handler in self._differences.values() for each in of_handler}
        return not effects.isdisjoint((*SILENT, Effect.CONVERTS, Effect.COLLIDES, Effect.DROPS, Effect.HIDES))

    @property
    def is_needed(self) -> bool:
        """Whether any pending work can be affected."""
        return bool(self._removed or self._differences or self._rechecked)

    def test(self, kind: str, record: dict[str, Any], current: Mapping[str, Any]) -> None:
        """Test one of the `records_in` a system object of this kind, with its `current_arguments`."""
        noun = NOUNS[kind]
        arguments = record.get("arguments")
        for text in set(self._problems_of_results(record)):
            self._tally.add("unreadable", text, noun, record.get("origin", 0))
        for name in _handlers_of(kind, record):
            oid = record.get("target") or record.get("origin") or record.get("caller", {}).get("user", 0)
            if name in self._differences and arguments is not None and not is_client_call(name):
                problems = self._problems_of_arguments(name, arguments, current)
                for text in problems:
                    self._tally.add("unreadable", text, noun, oid)
                if not problems:
                    self._report_readable(name, current.get(name, arguments), noun, oid)
            elif self._is_missing(name):
                harms = arguments is not None and self._is_stranded(name)
                severity: Severity = "harm" if harms else "note"
                self._tally.add("handler", self._describe_removal(name), noun, oid, severity=severity)

    def _report_readable(self, name: str, arguments: dict[str, Any], noun: str, oid: int) -> None:
        """Report what happens to the arguments of work that can run."""
        for text in deletion_sentences(self._differences[name], arguments):
            self._tally.add("dropped", text, noun, oid, severity="note")
        for text in set(self._undeclared_deletions(name, arguments)):
            self._tally.add("dropped", text, noun, oid)
        for text in set(self._rewritings(name, arguments)):
            self._tally.add("misread", text, noun, oid)
        for default in self._defaults[name]:
            if default.changes(arguments, lambda twin: self._bind(name, twin) != self._bind(name, arguments)):
                self._tally.add("record_default", str(default), noun, oid)
        if self._trips.admits(name):
            for text in {text for each in self._conversions[name] for text in each.problems(arguments)}:
                self._tally.add("way_back", text, noun, oid)

    def _undeclared_deletions(self, name: str, arguments: dict[str, Any]) -> Iterator[str]:
        for conversion in self._conversions[name]:
            yield from conversion.losses(arguments)
        for each in self._differences[name]:
            is_passed_on = self._handlers[name].signature.rest and not each.place.old
            if each.effect is Effect.HIDES and not is_passed_on and each.is_in(arguments, arguments):
                yield sentence(each, f"which {each.outcome}")

    def _rewritings(self, name: str, arguments: dict[str, Any]) -> Iterator[str]:
        signature = self._handlers[name].signature
        parameters = {each.name: each for each in signature.parameters}

        def write(key: str, value: Any) -> Any:
            return parameters[key].decoded(parameters[key].convert_stored(value))

        for each in self._differences[name]:
            if each.may_rewrite and each.place.new[0] in parameters:
                with suppress(ClientError):
                    if rewritten(each, arguments, signature.translated(arguments), write):
                        yield rewriting_sentence(each)

    def _problems_of_arguments(
        self, name: str, stored: dict[str, Any], current: Mapping[str, Any]
    ) -> set[str]:
        without_result = {key: value for key, value in stored.items() if key != RESULT}
        if problems := set(self._problems(name, without_result)):
            return problems
        # A timer from before an earlier migration must get the same arguments as one that is set today.
        if name in current and self._bind(name, current[name]) != self._bind(name, stored):
            return {unmigrated_sentence(f"an argument of {name}", self._redefined)}
        return set()

    def _is_missing(self, name: str) -> bool:
        if name in self._removed:
            return True
        plugin = name.partition(".")[0]
        return plugin in self._rechecked and name not in self._handlers

    def _bind(self, name: str, arguments: dict[str, Any]) -> object:
        try:
            return self._handlers[name].signature.bind_internal(arguments, _NO_RESULT)
        except ClientError:
            return None

    def _is_stranded(self, name: str) -> bool:
        """Whether it is a harm of this change that a handler is missing."""
        if name not in self._removed:
            return False  # the running version lacks it too
        if self._old[name].plugin not in self._table.plugins:
            return False  # detaching a plugin is meant to suspend its work
        return not is_client_call(name)  # a client gets an error instead

    def _problems(self, name: str, values: dict[str, Any]) -> Iterator[str]:
        """Test a handler's arguments, or else its result. No message shows them to operators."""
        handler = self._handlers[name]
        is_result = RESULT in values
        differences = self._of_results[name] if is_result else self._differences[name]
        signature = handler.signature
        after = values
        try:
            after = signature.translated(values)
            if is_result:
                signature.decode_result(values)
            else:
                signature.bind_internal(after, _NO_RESULT if RESULT in self._old[name].shape.slots else None)
        except ClientError, ValueError:
            if cause := cause_of_failure(differences, values, after):
                yield sentence(cause, f"so {name} cannot run {{}}")
            else:
                yield (
                    f"{name} cannot read the values of {{}}. To prevent that, declare what is renamed with "
                    "plugin.migrate, and let each conversion accept all old values. To delete a value "
                    "instead, declare it as dropped, and give a default to what holds a dropped enum member."
                )
            return
        for each in silent_changes(differences, values, after, self._table.former_forms.get(handler.plugin)):
            yield sentence(each, f"which changes {{}} of {name}")

    def _problems_of_results(self, record: dict[str, Any]) -> Iterator[str]:
        """Test a result that is on its way, parked or being computed, with the `then` that awaits it."""
        if record.get("op") == "result":
            name = record.get("awaited_by", "")
            returned = record
        else:
            name = record.get("then", "")
            returned = record.get("parked") or {}
        if name not in self._of_results:
            return
        shape = self._old[name].shape.slots[RESULT].shape
        if shape == ANY and not record.get("parked"):
            return
        if record.get("starts"):  # the old version is computing it
            for each in self._of_results[name]:
                if each.effect in (*HARMFUL, Effect.CONVERTS):
                    yield sentence(each, f"which may affect what {name} gets from {{}}")
            return
        if "value" not in returned or returned.get("error"):
            return
        value = returned["value"]
        if isinstance(value, dict) and [*value] == [RESULT] and shape.resembles(value[RESULT]):
            value = value[RESULT]
        if shape.resembles(value):  # otherwise the running version rejects it too
            yield from self._problems(name, {RESULT: value})

    def _describe_removal(self, name: str) -> str:
        text = f"Removing {name.rpartition('/')[2]} leaves {{}} without a handler."
        plugin, _, method = name.partition(".")
        if is_client_call(name):
            return f"{text} To let them run, keep the method until `cs-cluster status` lists no waits."
        if plugin in self._table.plugins:
            return f'{text} If you renamed it, add plugin.migrate(methods={{"{method}": "NEW NAME"}}).'
        return text

    def canary_findings(self) -> Iterator[Finding]:
        """Yield what happens to the calls that groups with the running version will go on sending."""
        for name, differences in self._differences.items():
            for each in differences:
                if each.effect in HARMFUL and not is_client_call(name):
                    is_silent = each.effect in SILENT
                    consequence = (
                        f"so calls of {name} from the other groups may {'change' if is_silent else 'fail'}"
                    )
                    yield Finding("canary", "harm" if is_silent else "note", sentence(each, consequence))
