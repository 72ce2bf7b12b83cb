"""Handles HTTP requests from gateways: plugin routes, and calls to a user's methods with a token.

A gateway does not know which object answers a request, so it asks any group. That group runs the plugin's
`verify`, `on` and `key` functions and, if the object is elsewhere, redirects the gateway to the right group.
Like a session's request, an HTTP request therefore stays in the gateway until the answering group has
committed its changes.

Invariant: a request with a token is authenticated before it gets a stored response.
"""

from __future__ import annotations

import json
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from connserver.cluster.messages import HttpCall
from connserver.errors import ClientError
from connserver.plugin.http import KEY_HEADER, HttpResponse
from connserver.protocol.hello import read_build
from connserver.protocol.ids import named_id, object_id, partition_of
from connserver.protocol.model import Message, pack
from connserver.protocol.records import record_reader, replace
from partition.declared.plugin_table import HttpRoute
from partition.features.core import Core
from partition.features.dispatcher import missing_role
from partition.features.http.answers import HttpAnswers
from partition.features.http.bad_input import TrackedRequest
from partition.features.http.budgets import HttpBudgets
from partition.features.http.routes import (
    find_route,
    handler_run,
    path_arguments,
    select,
    target_of,
    with_path_params,
)
from partition.features.http.steps import HttpSteps
from partition.features.http.users import HttpUsers
from partition.features.http.webhook_replays import WebhookReplays
from partition.features.http.webhooks import (
    HTTP,
    IN_LEDGER_S,
    WEBHOOK_CALLER,
    Arrival,
    Webhooks,
    for_provider,
)
from partition.features.ledger.entries import Slot, slot_of
from partition.features.sessions.auth.access import call_user_method
from partition.features.sessions.auth.gate import restoring
from partition.features.sessions.people import People
from partition.features.sessions.services import SessionServices
from partition.kernel.executor import RequestMustWait
from partition.kernel.handlers.effects import Outcome
from partition.kernel.handlers.missing_objects import name_missing_object
from partition.messages.callers import Caller
from partition.messages.pending_requests import UNKEYED_RETENTION_S, PendingRequest, RequestSource, pack_reply
from partition.objects.schema.kinds import USER

BUILD_HEADER: Final = "connserver-build"

DAY_S: Final = 86_400
PLUGIN_KEY_RETENTION_S: Final = 30 * DAY_S
"""Retention for a plugin's key that is not in the ledger: that of a user's request, or during an upgrade."""
HEADER_KEY_RETENTION_S: Final = DAY_S
"""Retention for an Idempotency-Key header, which programs use for their own retries."""
OTHER_CONTENT: Final = (
    "this Idempotency-Key was already used for a different request; use a unique key for each"
)

_read = record_reader(HttpCall)


class Key(NamedTuple):
    """The identity of a request, and the retention time of its answer.

    `content` is a hash of the request if the key must not be reused with other content, and otherwise 0.
    `text` is hashed into the ID of the stored answer, so its form must not change. `kept_s` also tells the
    kinds of keys apart:

        text            kept_s                                  chosen by
        "key …"         IN_LEDGER_S or PLUGIN_KEY_RETENTION_S   the route's `key` function
        "header …"      HEADER_KEY_RETENTION_S                  the Idempotency-Key header
        "from …"        UNKEYED_RETENTION_S                     the gateway, for its own retransmissions
    """

    text: str
    kept_s: int
    content: int = 0

    @property
    def is_in_ledger(self) -> bool:
        """Whether the answer is an entry of the ledger."""
        return self.kept_s == IN_LEDGER_S

    @property
    def is_from_route(self) -> bool:
        """Whether the route's `key` function has chosen the key."""
        return self.kept_s >= PLUGIN_KEY_RETENTION_S

    @property
    def is_from_gateway(self) -> bool:
        """Whether neither the route nor the client has supplied a key."""
        return self.kept_s <= UNKEYED_RETENTION_S


class Target(NamedTuple):
    """Where a request is answered. `me` and `name` identify the object; `me` is None if there is none."""

    partition: int
    me: int | None
    name: str


class HttpRequests:
    """Answers the HTTP requests of a group. A `route` of None stands for a call of a user's method."""

    def __init__(self, core: Core, sessions: SessionServices, people: People, answers: HttpAnswers) -> None:
        self._core = core
        self._gate = sessions.gate
        self._people = people
        self._answers = answers
        self._users = HttpUsers(core, sessions)
        self._budgets = HttpBudgets(answers, core.dispatcher)
        self._webhooks = Webhooks(core)
        self._steps = HttpSteps(core, answers, self._users, self._budgets, self._webhooks)
        self.replays = WebhookReplays(core, answers, self._steps, self._webhooks)

    def request(self, source: RequestSource, body: bytes) -> None:
        """Answer a request, or redirect it to the group that does."""
        http_call = _read(body)
        send = self._core.reply_sender.send
        sent = TrackedRequest(http_call.method, http_call.target, http_call.headers, http_call.body)
        route = None
        try:
            if self._core.ledger.is_replaying:
                raise restoring()
            if not http_call.call:
                route = find_route(self._core.plugins, sent.method, sent.target)
            if isinstance(route, HttpRoute):
                sent = with_path_params(route, sent)
            selection = route if isinstance(route, HttpResponse) else self._select(http_call, sent, route)
            if isinstance(selection, HttpResponse):
                send(source, pack({"msg": HTTP, "status": 0, **selection.to_message()}))
                return
            assert not isinstance(route, HttpResponse)
            key, target = self._choose(http_call, selection, route, source)
        except ClientError as error:
            if isinstance(route, HttpRoute) and _may_deliver(route, sent):
                self._webhooks.rejected(Arrival(route, sent, sent.selected.get("key", "")), error)
            is_webhook = isinstance(route, HttpRoute) and not route.runs_on_user
            send(source, refusal(for_provider(error) if is_webhook else error))
            return
        if (elsewhere := self._elsewhere(http_call, target)) is not None:
            send(source, pack({"msg": HTTP, "status": 0, **elsewhere}), reads=False)
            return
        self._core.executor.hold_if_lent(target.me or 0)
        slot = _slot(http_call, route, key, target)
        arrival = _arrival(route, sent, key, target)
        if arrival is not None and key.is_in_ledger:
            placed = self._webhooks.place(arrival)
            if isinstance(placed, bytes):
                send(source, placed)
                return
            arrival = placed
            slot = arrival.slot
        request = PendingRequest(*slot, source, HTTP, None, key.kept_s, key.content)
        # A gateway's repetition was authenticated the first time, and may itself have revoked its token.
        if not request.has_key:
            is_duplicate = self._join_earlier(slot, source)
            if is_duplicate:
                return
        with self._people.request_from(http_call.address):
            try:
                caller, claims = self._authenticate(http_call, route, target)
                if self._answers.conflicts(slot, key.content):
                    raise ClientError("conflict", OTHER_CONTENT)
                if self._join_earlier(slot, source):
                    return
                if arrival is not None:
                    self._webhooks.track(request, arrival)
                    if key.is_in_ledger:
                        caller = self._webhooks.caller_of(slot, arrival.seed)
                if self._steps.resume(request):
                    return
                if caller.user:
                    method = route.run if route else self._core.plugins.methods[http_call.call]
                    self._gate.check_http(method, caller, http_call.address, claims)
                is_payment = not caller.user and key.is_from_route
                if not is_payment:
                    self._budgets.admit(request, caller, http_call.address, self._core.turn.now)
                request = self._open_user(request, caller)
            except ClientError as error:
                self._webhooks.forget(request)
                if arrival is not None:
                    self._webhooks.rejected(arrival, error)
                send(source, refusal(error))
                return
            try:
                outcome = self._run(http_call, sent, route, target, slot, caller)
            except RequestMustWait:
                self._steps.withdraw(request, caller)
                raise
            if caller.user:
                self._core.newcomers.note_request(caller.user, http_call.call, outcome)
            self._core.outcomes.apply(outcome, caller, request)

    def _open_user(self, request: PendingRequest, caller: Caller) -> PendingRequest:
        """Create the sender's user object if it is missing, and note that in the request."""
        if not caller.user:
            return request
        try:
            is_new = self._users.open(caller)
        except ClientError:
            self._budgets.cancel(request)
            raise
        return replace(request, new_user=True) if is_new else request

    def _join_earlier(self, slot: Slot, source: RequestSource) -> bool:
        """If this duplicates a finished or running request, give `source` its answer and return True."""
        if (recorded := self._webhooks.answer(slot)) is not None:
            self._core.reply_sender.send(source, recorded)
            return True
        known = self._answers.find(slot)
        if known is not None and known.body is not None and known.progress is None:
            self._core.reply_sender.send(source, known.body)
            return True
        return self._answers.join_pending(slot, source)

    # --- routing ---

    def _select(
        self, http_call: HttpCall, sent: TrackedRequest, route: HttpRoute | None
    ) -> dict[str, Any] | HttpResponse:
        """Return what identifies a request, or the answer of `verify`. ClientError if it is rejected."""
        if route is None:
            return {"header": http_call.headers[KEY_HEADER]} if KEY_HEADER in http_call.headers else {}
        with self._people.request_from(http_call.address):  # so that a crash counts against this client
            selection = select(self._core, route.choose, sent)
        return sent.responses[0] if sent.responses else selection

    def _choose(
        self, http_call: HttpCall, selection: dict[str, Any], route: HttpRoute | None, source: RequestSource
    ) -> tuple[Key, Target]:
        """Return a request's key and target. Raises ClientError if it has no valid one."""
        core = self._core
        if "key" in selection:
            is_recorded = route is not None and not route.runs_on_user
            key = Key(f"key {selection['key']}", IN_LEDGER_S if is_recorded else PLUGIN_KEY_RETENTION_S)
        elif "header" in selection:
            key = Key(f"header {selection['header']}", HEADER_KEY_RETENTION_S, _content_of(http_call))
        else:
            origin = (source[0], http_call.number) if http_call.number else source
            key = Key(f"from {origin}", UNKEYED_RETENTION_S)
        if route is None or route.runs_on_user:
            if (login := http_call.identity()) is None:
                reason = http_call.refusal or "this needs a token, in the header `Authorization: Bearer …`"
                raise ClientError("unauthorized", reason)
            name = login.user
            me: int = named_id(USER, name)
        elif route.run.signature.me is None:
            # Without an object, any group can answer, but all retries with one key must reach the same one.
            partition = (
                core.first_partition if key.is_from_gateway else partition_of(named_id(HTTP, key.text))
            )
            return key, Target(partition, None, "")
        else:
            name = str(selection["name"])
            me = target_of(core.plugins, route, name)
        return key, Target(partition_of(me), me, name)

    def _elsewhere(self, http_call: HttpCall, target: Target) -> Message | None:
        """Return a redirect to another group or to the next form of the user's name, or None to answer
        here.
        """
        core = self._core
        answering = core.router.groups.of(object_id(target.partition, 0))
        if answering != core.number:
            return {"elsewhere": answering, "partition": target.partition}
        login = http_call.identity()
        if login is None or not login.other_names:
            return None
        user = named_id(USER, login.user)
        if target.me == user and core.dispatcher.user_name(user) is None:
            return {"elsewhere": answering, "other_name": True}
        return None

    # --- answering ---

    def _authenticate(
        self, http_call: HttpCall, route: HttpRoute | None, target: Target
    ) -> tuple[Caller, Message]:
        """The sender and its claims. ClientError if it may not make the request, or see its stored answer."""
        if route is not None and not route.runs_on_user:
            return WEBHOOK_CALLER, {}
        login = http_call.identity()
        assert login is not None, "a user's request has no target without a token"
        build = read_build(http_call.headers.get(BUILD_HEADER))
        caller, claims = self._users.authenticate(replace(login, build=build))
        if route is not None:
            return caller, claims
        method = self._core.plugins.methods.get(http_call.call)
        if method is None:
            raise ClientError("unknown_method", f"there is no method {http_call.call}")
        if method.room:
            reason = f"{http_call.call} is for members of a room, and an HTTP request has no session"
            raise ClientError("forbidden", reason)
        if (error := missing_role(method, caller)) is not None:
            raise error
        return caller, claims

    def _run(
        self,
        http_call: HttpCall,
        sent: TrackedRequest,
        route: HttpRoute | None,
        target: Target,
        slot: Slot,
        caller: Caller,
    ) -> Outcome:
        dispatcher = self._core.dispatcher
        executor = self._core.executor
        if route is None:
            return call_user_method(
                self._core.outcomes, http_call.call, http_call.arguments, caller, self._core.turn.now
            )
        invocation = handler_run(route, target.me, target.name, slot, caller)
        invocation.positional = [sent]
        invocation.arguments = path_arguments(route, sent)
        outcome = executor.execute_now(invocation)
        if target.me is not None and not route.run.create:
            name_missing_object(outcome, dispatcher, target.me, target.name)
        return outcome


def refusal(error: ClientError) -> bytes:
    """Pack the reply to a refused request."""
    return pack_reply(HTTP, None, {**error.fields()})


def _may_deliver(route: HttpRoute, sent: TrackedRequest) -> bool:
    """Whether a request is a webhook that may deliver goods. A GET without `key` is only a lookup."""
    return not route.runs_on_user and bool(route.run.payment or sent.method != "GET")


def _arrival(route: HttpRoute | None, sent: TrackedRequest, key: Key, target: Target) -> Arrival | None:
    """Describe a request that may deliver goods, with its key as the sender knows it."""
    if route is None or not _may_deliver(route, sent):
        return None
    key_text = "" if key.is_from_gateway else key.text.partition(" ")[2]
    return Arrival(route, sent, key_text, target.me or 0, target.name)


def _slot(http_call: HttpCall, route: HttpRoute | None, key: Key, target: Target) -> Slot:
    scope = http_call.call if route is None else route.key_scope
    return slot_of(target.partition, f"{scope} {target.me} {key.text}")


def _content_of(http_call: HttpCall) -> int:
    """A hash of what a request sent; the order of arguments does not matter."""
    sent = json.dumps(http_call.arguments, sort_keys=True).encode() if http_call.call else http_call.body
    sent += http_call.target.encode()
    return int.from_bytes(blake2b(sent, digest_size=7).digest(), "big")
