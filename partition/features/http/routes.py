"""Finds a plugin's route and runs its functions, for a gateway's request or one from the ledger."""

from __future__ import annotations

import re
from http import HTTPStatus
from typing import Any, Final

from connserver.errors import ClientError
from connserver.limits import LARGEST_INTEGER
from connserver.plugin.http import HttpRequest, HttpResponse, path_of
from connserver.plugin.http_paths import match_path
from connserver.protocol.conversion import type_name
from connserver.protocol.ids import named_id, partition_of
from connserver.protocol.model import Message, Value, is_text
from connserver.protocol.names import user_name_problem
from partition.declared.plugin_table import HttpRoute, PluginTable, id_of_named
from partition.features.core import Core
from partition.features.http.bad_input import TrackedRequest
from partition.features.ledger.entries import Slot
from partition.kernel.handlers import policies
from partition.kernel.handlers.arguments import Parameter
from partition.kernel.handlers.invocation import Invocation
from partition.kernel.handlers.methods import Method
from partition.messages.callers import SYSTEM_CALLER, Caller
from partition.objects.schema.kinds import USER

_match_number: Final = re.compile(r"-?[0-9]{1,30}(\.[0-9]+)?").fullmatch


def find_route(plugins: PluginTable, method: str, target: str) -> HttpRoute | HttpResponse:
    """Return the most specific route for a request, or a 405. Raises ClientError for an unknown path."""
    routes = plugins.http_routes
    matches = [(each, path) for each, path in routes if match_path(path, target) is not None]
    if paths := [path for each, path in matches if each == method]:
        return routes[method, min(paths, key=lambda path: path.count("{"))]
    if not matches:
        raise ClientError("unknown_method", f"no plugin handles {path_of(target)}")
    others = ", ".join(sorted({each for each, _ in matches}))
    reason = f"{matches[0][1]} accepts only {others}\n"
    return HttpResponse(reason, HTTPStatus.METHOD_NOT_ALLOWED, {"Allow": others})


def with_path_params(route: HttpRoute, sent: TrackedRequest) -> TrackedRequest:
    """Add the parameters to a request for this route. Raises ClientError if they are not text."""
    values = match_path(route.path, sent.target) or {}
    if not all(map(is_text, values.values())):
        raise ClientError("bad_argument", "the path must be UTF-8, without control characters")
    return TrackedRequest(sent.method, sent.target, sent.headers, sent.body, path_params=values)


def path_arguments(route: HttpRoute, sent: HttpRequest) -> Message:
    """Return the path's parameters as the handler's arguments, which have yet to be checked."""
    return {each.name: _read(each, sent.path_params[each.name]) for each in route.run.signature.parameters}


def _read(parameter: Parameter, text: str) -> Value:
    """Keep the string if the annotation accepts it, and otherwise read it as a number or a bool."""
    try:
        parameter.convert(text)
    except ValueError:
        if parameter.type == type_name(str):  # it breaks a constraint, which the error should name
            return text
        number = _match_number(text)
        if number and abs(float(text)) <= LARGEST_INTEGER:  # as in a message
            return float(text) if number[1] else int(text)
        return {"true": True, "false": False}.get(text, text)
    return text


def select(core: Core, choose: Method, *arguments: HttpRequest) -> dict[str, Any]:
    """Return what a route's `key` and `on` functions find. Raises ClientError if they reject the request."""
    invocation = Invocation(policies.REQUEST, choose, None, SYSTEM_CALLER, partition=core.first_partition)
    invocation.positional = arguments
    outcome = core.executor.execute_now(invocation)
    if outcome.error is not None:
        raise outcome.error
    return outcome.result if isinstance(outcome.result, dict) else {}


def target_of(plugins: PluginTable, route: HttpRoute, name: str) -> int:
    """Return the ID of the object that `on` has named. Raises ClientError if it could not be created."""
    cls = route.run.signature.me
    assert cls is not None
    me = id_of_named(plugins.kinds.by_class.get(cls) or plugins.kind_of_user(), plugins, name)
    if route.run.create and me == named_id(USER, name) and (problem := user_name_problem(name)):
        raise ClientError("bad_argument", problem)
    return me


def handler_run(route: HttpRoute, me: int | None, name: str, slot: Slot, caller: Caller) -> Invocation:
    """Return the invocation of a route's handler, without the request."""
    invocation = Invocation(policies.HTTP_ROUTE, route.run, me, caller, partition=partition_of(slot.first))
    invocation.named = name if route.run.create else ""
    return invocation
