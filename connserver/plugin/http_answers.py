"""Converts a worker's reply into an HTTP response, for gateways and `TestWorld`."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any, Final

from connserver.errors import NOT_NOW
from connserver.plugin.http import JSON, RESPONSE
from connserver.plugin.http import TEXT as TEXT
from connserver.protocol.encodings import Encoding, encode
from connserver.protocol.model import Message, Value

STATUSES: Final = {
    "bad_message": HTTPStatus.BAD_REQUEST,
    "bad_argument": HTTPStatus.BAD_REQUEST,
    "unauthorized": HTTPStatus.UNAUTHORIZED,
    "forbidden": HTTPStatus.FORBIDDEN,
    "refused": HTTPStatus.FORBIDDEN,
    "not_found": HTTPStatus.NOT_FOUND,
    "unknown_method": HTTPStatus.NOT_FOUND,
    "conflict": HTTPStatus.CONFLICT,
    "too_large": HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
    "rate_limited": HTTPStatus.TOO_MANY_REQUESTS,
    "overloaded": HTTPStatus.SERVICE_UNAVAILABLE,
    "unavailable": HTTPStatus.SERVICE_UNAVAILABLE,
    "timeout": HTTPStatus.SERVICE_UNAVAILABLE,
}
"""The HTTP status for each error of the client protocol. All other errors are 500."""
RETRYABLE_ERRORS: Final = frozenset({*NOT_NOW, "unavailable", "timeout"})
"""Errors whose response has a `Retry-After` header."""

BYTES: Final = "application/octet-stream"


@dataclass(frozen=True, slots=True)
class HttpAnswer:
    """An HTTP response as the client receives it, returned by `TestWorld.http`.

    The names in `headers` are lowercase.

    Example:

        answer = world.http("GET", "/nothing")
        assert answer.status == 404 and "/nothing" in answer.json()["reason"]
    """

    status: int
    headers: Mapping[str, str] = field(default_factory=dict, hash=False)
    body: bytes = b""

    def json(self) -> Any:
        """Parse the body as JSON. Raises `ValueError` if it is not valid JSON."""
        return json.loads(self.body)


def answer_of(reply: Message) -> HttpAnswer:
    """Return the HTTP response for a worker's reply."""
    fields = {name: value for name, value in reply.items() if name not in ("msg", "id")}
    if fields.get("status") != 0:
        return _error_answer(fields)
    del fields["status"]
    response = fields.get(RESPONSE)
    if len(fields) == 1 and isinstance(response, dict):
        headers = response.get("headers")
        status = response.get("status")
        custom_headers = headers if isinstance(headers, dict) else {}
        return _encode_answer(
            status if isinstance(status, int) else HTTPStatus.OK,
            response.get("body"),
            {name.lower(): str(value) for name, value in custom_headers.items()},
        )
    if not fields:
        return HttpAnswer(HTTPStatus.NO_CONTENT)
    return _encode_answer(HTTPStatus.OK, fields["result"] if fields.keys() == {"result"} else fields, {})


def _error_answer(fields: Message) -> HttpAnswer:
    error = str(fields.get("error", ""))
    headers: dict[str, str] = {}
    if error in RETRYABLE_ERRORS:
        after_ms = fields.get("retry_after_ms")
        after_s = (after_ms + 999) // 1000 if isinstance(after_ms, int) else 1
        headers["retry-after"] = str(after_s)
    if error == "unauthorized":
        headers["www-authenticate"] = "Bearer"
    status = STATUSES.get(error, HTTPStatus.INTERNAL_SERVER_ERROR)
    return _encode_answer(
        status, {name: value for name, value in fields.items() if name != "status"}, headers
    )


def _encode_answer(status: int, value: Value, headers: dict[str, str]) -> HttpAnswer:
    if value is None:
        return HttpAnswer(status, headers)
    if isinstance(value, str):
        content_type, body = TEXT, value.encode()
    elif isinstance(value, bytes):
        content_type, body = BYTES, value
    else:  # `encode` is annotated for messages, but accepts any value
        content_type, body = JSON, encode(Encoding.JSON, value)  # type: ignore[arg-type]
    return HttpAnswer(status, {"content-type": content_type, **headers}, body)
