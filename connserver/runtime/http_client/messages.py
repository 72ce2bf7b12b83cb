"""The requests, responses and errors of the HTTP client. None of them prints a URL, a header or a body."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, repr=False)
class Request:
    """A request and its limits.

    * `timeout_s`: for everything from the DNS lookup to the last byte of the response.
    * `max_bytes`: the limit for the response's body, after decompression.
    * `roots`: a file or directory of trusted certificates; by default, OpenSSL's.
    """

    method: str
    url: str
    headers: Mapping[str, str]
    timeout_s: float
    max_bytes: int
    body: bytes | None = None
    proxy: str | None = None
    roots: str | None = None


@dataclass(frozen=True, repr=False)
class Response:
    """A response with its decompressed body. The names of `headers` are case-insensitive."""

    status_code: int
    headers: Mapping[str, str]
    content: bytes

    @property
    def ok(self) -> bool:
        """Whether the status is not an error."""
        return self.status_code < 400

    @property
    def text(self) -> str:
        """The body as Unicode, with invalid bytes replaced."""
        return self.content.decode(json.detect_encoding(self.content), "replace")

    def json(self) -> Any:
        """Parse the body. Raises ValueError or RecursionError if it is not JSON."""
        return json.loads(self.text)


class Unreachable(Exception):
    """No complete response has arrived. The server may still have executed the request."""


class TimedOut(Unreachable):
    """The request has exceeded its `timeout_s`."""


class TooLarge(Exception):
    """The body exceeds the request's `max_bytes`. `response` has only the status and the headers."""

    def __init__(self, response: Response) -> None:
        super().__init__()
        self.response = response
