"""Converts what a callback or a background function returns into the fields of a reply."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from connserver.errors import ClientError
from connserver.plugin.http import HttpResponse
from connserver.plugin.results import Reply, Result
from connserver.plugin.unfinished import finished
from connserver.plugin.values import outgoing, outgoing_fields, unreserved
from connserver.protocol.model import Message
from connserver.protocol.plain_values import is_value_class, plain_outer
from partition.callbacks.context import RunContext
from partition.callbacks.http_results import http_result


def read_return_value(
    value: Any, context: RunContext, is_http: bool
) -> tuple[Message | None, ClientError | None, bool]:
    """Return (result, error, deferred) for a callback's return value; ValueError if it cannot be sent."""
    if type(value) is float and not is_http:  # as from most AI updates
        return {"result": outgoing(value)}, None, False
    if type(value) is not dict:
        if isinstance(value, Reply):
            context.defer(value)
            return None, None, True
        if isinstance(finished(value), Result):
            if not value.ok:
                return None, value.failure(), False
            value = value.value
            if value is None:
                return None, None, False
    if context.method.signature.wraps_maps and value == {} and not is_http:
        value = {"result": {}}
    return reply_fields_of(value, is_http), None, False


def reply_fields_of(value: Any, is_http: bool) -> Message:
    """The fields of the reply for a returned value; ValueError if it cannot be sent."""
    if type(value) is not dict and is_value_class(type(value)):
        value = plain_outer(value)
    if is_http:
        return http_result(value)
    if isinstance(value, HttpResponse):
        value = value.to_message()
    if isinstance(value, (dict, Mapping)) and type(next(iter(value), "")) is str:
        return unreserved(outgoing_fields(value, "the returned map"), "the returned map")
    return {"result": outgoing(value)}
