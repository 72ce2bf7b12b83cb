"""Refuses code that has repeatedly crashed its worker, until an operator releases it.

A quarantined request, login or call from another group fails with `quarantined`. Stored work that nobody
awaits is parked, and a tick is skipped. The rest of the group keeps running, and an incident identifies the
cause.

A callback or background function that hangs workers is refused only for the client that triggers it (see
`culprits`).
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from functools import cached_property, partial
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from connserver import telemetry
from connserver.cluster.activity_page import ActivityWriter, Source, WorkerCrash
from connserver.cluster.messages import OutputKind, RequestKind
from connserver.cluster.messages.streams import read_login
from connserver.errors import ClientError
from connserver.protocol.model import unpack
from partition.declared.plugin_table import PluginTable
from partition.group import Group
from partition.kernel.handlers.hang_guard import HangGuard, JobNote
from partition.kernel.handlers.methods import BackgroundFunction, Method
from partition.kernel.suspects import Suspect, Suspects, key_of
from partition.messages.callers import Caller
from partition.messages.pending_requests import pack_reply
from partition.serving.culprits import ADDRESS_BLOCK_S, culprit_source, evidence_against

StoreIncident = Callable[[str], str]
"""Stores a description and returns its incident number."""

MAX_REPORTED = 16
"""The maximum number of quarantined items in a worker's report."""

CACHED_SOURCES = 16_384

CLEAR_AFTER_RUNS, CLEAR_AFTER_S = 100, 600.0
"""A timed callback often runs during crashes that it did not cause, so it is cleared once it has run this
often and for this long without one."""

log = telemetry.get_logger(__name__)


class Callback(Struct, frozen=True):
    """The name of a callback, and its plugin if known."""

    method: str
    plugin: str = ""
    version: str = ""

    @classmethod
    def of(cls, method: str, plugins: PluginTable) -> Callback:
        """Look up a callback by name. For a login, list all plugins that take part in it."""
        methods: list[Method | None] = [plugins.methods.get(method) or plugins.internals.get(method)]
        if method == "login":
            methods = [plugins.login, *plugins.hooks.get("on_join", ())]
        owners = dict.fromkeys(
            (callback.plugin, callback.version) for callback in methods if callback is not None
        )
        names = " or ".join(name for name, _ in owners)
        versions = " or ".join(version for _, version in owners)
        return cls(method, names, versions)


class Quarantine(HangGuard):
    """Checks requests, outbox messages and timed callbacks before they run. Also implements `CrashGuard`.

    A group is built with its guards, so `group()` is called only at the first check.
    """

    def __init__(
        self,
        group: Callable[[], Group],
        note: ActivityWriter,
        suspects: Suspects,
        store_incident: StoreIncident,
        now: float,
    ) -> None:
        self._get_group = group
        self._note = note
        self._suspects = suspects
        self._store_incident = store_incident
        self._good_runs: dict[int, tuple[int, float]] = {}
        """For each suspected key: its runs in this worker, and the time of the first (Unix seconds)."""
        self._started = now
        self._input_sources: dict[tuple[int, Method], Source] = {}
        """A cache by session and method, because a player sends many inputs a second."""

    @cached_property
    def _group(self) -> Group:
        return self._get_group()

    @property
    def any(self) -> bool:
        """Whether there are any suspects. If not, requests need no check."""
        return self._suspects.any

    def request(self, boot: int, connection: int, kind: int, sequence: int, body: bytes) -> bool:
        """Return whether a request is quarantined, and if so reply with an error."""
        suspect = self._suspects.get(boot, connection, sequence)
        if suspect is None or not suspect.quarantined:
            return False
        if kind == RequestKind.CALL:
            message: Any = unpack(body)
            msg = str(message["msg"])
        elif kind == RequestKind.LOGIN:
            message, msg = read_login(body).message, "login"
        elif kind == RequestKind.HTTP:
            message, msg = {}, "http"
        else:
            return False
        callback = Callback.of(msg, self._group.dispatcher.plugins)
        suspect = self._refused(suspect, callback)
        error = _error(suspect)
        if isinstance(message, dict):
            fields = pack_reply(msg, message.get("id"), {**error.fields()})
            self._group.output(boot, connection, OutputKind.REPLY, fields, sequence)
        return True

    def outbox_message(self, source: int, number: int, called: Callable[[], str]) -> ClientError | None:
        """Return the error for a quarantined message, or None if it may run. `called` returns its method
        name.
        """
        suspect = self._suspects.get(0, source + 1, number)
        if suspect is None or not suspect.quarantined:
            return None
        callback = Callback.of(called(), self._group.dispatcher.plugins)
        return _error(self._refused(suspect, callback))

    # --- callbacks and background jobs that clients cause ---

    def enter_callback(self, method: Method, caller: Caller) -> ClientError | None:
        """See HangGuard."""
        is_frequent = method.fast or (method.attribute and caller.session)
        source = self._input_sources.get((caller.session, method)) if is_frequent else None
        if source is None:
            source = self._culprit(method, caller, self._group.people.address(caller))
            if source is None:
                return None
            if is_frequent:
                if len(self._input_sources) >= CACHED_SOURCES:
                    self._input_sources.clear()
                self._input_sources[caller.session, method] = source
        if self._suspects.any:
            refusal = self._hang_refusal(source, method, caller)
            if refusal is not None:
                return refusal
        self._note.enter_callback(source)
        return None

    def plugins_changed(self) -> None:
        """Forget the former methods, which would keep their versions in memory."""
        self._input_sources.clear()

    def leave_callback(self) -> None:
        """See HangGuard."""
        self._note.leave_callback()

    def admit_job(self, function: BackgroundFunction, caller: Caller, address: str) -> JobNote:
        """See HangGuard."""
        source = self._culprit(function, caller, address)
        if source is None:
            return nullcontext
        if (error := self._hang_refusal(source, function, caller)) is not None:
            raise error
        return partial(self._note.job, source)

    def _culprit(self, code: Method | BackgroundFunction, caller: Caller, address: str) -> Source | None:
        """The source to blame if this code hangs; None if no client has caused it."""
        if not caller.user and not address:
            return None
        # A login or an anonymous HTTP request has no user, so the request itself is the sender.
        sender = caller.user or key_of(*map(str, self._note.source))
        return culprit_source(sender, address, (code.name, code.plugin, code.version))

    def _hang_refusal(
        self, source: Source, code: Method | BackgroundFunction, caller: Caller
    ) -> ClientError | None:
        by_address = self._group.now - self._started < ADDRESS_BLOCK_S
        hangs = evidence_against(source, self._suspects.all(), by_address=by_address)
        if not hangs:
            return None
        _, sender, _ = source
        is_one_sender = all(hang.source[1] == sender for hang in hangs)
        if is_one_sender:
            whose = f"user {caller.name}" if caller.user else "one request"
        else:
            whose = "the clients at one address"
        count = sum(hang.deaths for hang in hangs)
        what = f"made its worker hang {count} times, and is quarantined for {whose}"
        suspect = self._refused(hangs[-1], Callback(code.name, code.plugin, code.version), what)
        return ClientError("quarantined", f"{code.name} {what}", incident=suspect.incident or None)

    # --- timed callbacks ---

    def allows(self, key: int, method: str, plugin: str, version: str) -> bool:
        """Whether a timed callback may run."""
        suspect = self._suspects.get(0, 0, key) if self._suspects.any else None
        if suspect is None or not suspect.quarantined:
            return True
        self._refused(suspect, Callback(method, plugin, version))
        return False

    def enter(self, key: int) -> None:
        """Record which timed callback is running. 0 means no plugin code."""
        if key and self._suspects.any:
            self._clear(key)
        self._note.enter(0, 0, key)

    def _clear(self, key: int) -> None:
        """Stop suspecting a callback that has run often enough since the crash."""
        suspect = self._suspects.get(0, 0, key)
        if suspect is None:
            return
        runs, since = self._good_runs.get(key, (0, self._group.now))
        self._good_runs[key] = runs + 1, since
        if runs >= CLEAR_AFTER_RUNS and self._group.now - since >= CLEAR_AFTER_S:
            del self._good_runs[key]
            self._suspects.delete(suspect, self._group.system_objects)

    def _refused(self, suspect: Suspect, callback: Callback, what: str = "") -> Suspect:
        """Store a suspect's identity and raise an incident at its first refusal. `what` describes the
        fault.
        """
        if suspect.method:
            return suspect
        owner = f" of plugin {callback.plugin} {callback.version}" if callback.plugin else ""
        what = what or f"was running when its worker crashed, {suspect.deaths} times; it is quarantined"
        text = (
            f"{callback.method}{owner} {what}\n"
            "See the logs of the group's workers for the last output of the process."
        )
        named = replace(
            suspect,
            method=callback.method,
            plugin=callback.plugin,
            version=callback.version,
            incident=self._store_incident(text),
        )
        log.error("request.quarantined", **named.describe())
        self._suspects.update(named, self._group.system_objects)
        return named

    def worker_crashed(self, death: WorkerCrash, op: int) -> bool:
        """Count a crash that no gossip process saw, in the entry `op`. Return False if it was already
        counted.
        """
        return self._suspects.count_reported(
            death, self._group.first_partition, op, self._group.system_objects
        )

    # --- for operators ---

    def describe(self) -> list[dict[str, Any]]:
        """Return the refused items, for `status`."""
        return [suspect.describe() for suspect in self._suspects.refused()[:MAX_REPORTED]]

    def release(self, incident: str) -> list[dict[str, Any]]:
        """Release everything quarantined under an incident, and return descriptions of it."""
        released = self._suspects.release(incident, self._group.system_objects)
        self._group.retries.release()
        return [suspect.describe() for suspect in released]


def _error(suspect: Suspect) -> ClientError:
    reason = f"{suspect.method} was running when its worker crashed, {suspect.deaths} times"
    return ClientError("quarantined", reason, incident=suspect.incident or None)
