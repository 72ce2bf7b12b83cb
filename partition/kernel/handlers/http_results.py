"""The results of callbacks that run for an HTTP request.

A reply to a client is a map in which some names are reserved, but the body of an HTTP response can be any
JSON. A result here is therefore either a plain dict, which is the body itself, or an `Envelope`.
"""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from typing import Any, cast

from connserver.errors import ClientError
from connserver.plugin.http import RESPONSE, Envelope, HttpResponse
from connserver.plugin.results import Result
from connserver.plugin.values import outgoing
from connserver.protocol.model import Message, Value
from connserver.protocol.records import replace
from partition.kernel.handlers.effects import Outcome
from partition.kernel.handlers.methods import Method
from partition.messages.callers import Caller
from partition.messages.operations import Refusal, Return
from partition.messages.pending_requests import PendingRequest


def http_result(value: Any) -> Message:
    """The result for a value that a callback returned; ValueError if it cannot be sent."""
    if isinstance(value, HttpResponse):
        return value.to_message()
    if isinstance(value, Envelope):  # a `then` passes its result on
        return Envelope(cast(Message, outgoing(value)))
    try:
        if isinstance(value, Mapping):
            return cast(Message, outgoing(dict(value)))
        return Envelope(result=outgoing(value))
    except ValueError:
        # JSON allows values that a message cannot carry, such as a 64-bit integer. `to_message` sends such
        # a body as bytes, and raises the ValueError again if it is not JSON either.
        return HttpResponse(value).to_message()


def without_envelope(then: Method, result: Result) -> tuple[Method, Result]:
    """A `then` and its result, as the plain dict that plugins expect and that fields can store.

    If the `then` returns that result or its value, it becomes an `Envelope` again.
    """
    if not isinstance(envelope := result.value, Envelope):
        return then, result

    def run(*positional: Any, **keywords: Any) -> Any:
        value = then.function(*positional, **keywords)
        returned: Any = value
        if isinstance(value, Result) and value.ok:
            returned = value.value
        # Only identity shows that the `then` passes its result on. An equal dict that it has built itself
        # is a body, even if it has an envelope's keys.
        given: Any = keywords.get("result")
        if given is not None and returned is given.value:
            return Envelope(returned)
        return value

    return replace(then, function=run), Result(dict(envelope))


def is_body(result: Value) -> bool:
    """Whether a result is the body of the response itself, and not an `Envelope` or None."""
    return type(result) is dict


def reply_fields(result: Value) -> Message:
    """The fields of the reply from which a gateway makes the response (`connserver.plugin.http_answers`)."""
    if is_body(result):
        return {RESPONSE: {"status": int(HTTPStatus.OK), "headers": {}, "body": result}}
    return result if isinstance(result, dict) else {}


def is_error_response(result: Value) -> bool:
    """Whether a result is an `HttpResponse` whose status reports a failure."""
    if not isinstance(result, Envelope):
        return False
    response = result.get(RESPONSE)
    if not isinstance(response, dict):
        return False
    status = response.get("status")
    return isinstance(status, int) and status >= HTTPStatus.BAD_REQUEST


def error_of_response(result: Any) -> ClientError:
    """Describe a result that `is_error_response`, for operators."""
    status = result[RESPONSE]["status"]
    retry_after_ms = 0 if status in (HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE) else None
    reason = f"the handler has answered with status {status}"
    return ClientError("refused", reason, retry_after_ms=retry_after_ms)


def as_sent(request: PendingRequest, outcome: Outcome, caller: Caller, *, unchanged: bool) -> Return:
    """Return the message with an outcome's result."""
    value = outcome.result
    return Return(
        continuation=request.continuation,
        awaited_by=request.awaited_by,
        value=value,
        error=Refusal.of(outcome.error),
        is_body=caller.http and is_body(value),
        unchanged=unchanged,
    )


def as_received(result: Return, caller: Caller) -> Return:
    """Restore the type of a result's value, which encoding has lost."""
    if caller.http and isinstance(result.value, dict) and not result.is_body:
        return replace(result, value=Envelope(result.value))
    return result


def reports_failure(result: Return) -> bool:
    """Whether a result is an error, or a response that stands for one."""
    return result.error is not None or is_error_response(result.value)
