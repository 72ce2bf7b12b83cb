"""The HTTP client of all providers, which turns every kind of outage into `ProviderUnavailable`.

Invariant: no exception that leaves this module contains a URL, a header or a body, or is chained to one that
does. They can contain keys, and players see the reason of a refusal.
"""

from __future__ import annotations

import os
import time
from base64 import b64encode
from collections.abc import Callable, Mapping
from json import dumps
from math import isfinite
from typing import Any, Final
from urllib.parse import urlencode, urlsplit

import certifi

from connserver.plugin.providers import ProviderUnavailable
from connserver.runtime.http_client import Request, TooLarge, Unreachable, find_proxy, send
from connserver.runtime.http_client import Response as Response

TIMEOUT_S: Final = 8.0
"""For the whole request, from the DNS lookup to the last byte of the reply."""
MAX_REPLY_BYTES: Final = 32 * 2**20
"""After decompression. Steam's largest report fits."""
RETRY_S: Final = 5.0
MAX_RETRY_S: Final = 3600.0


class HttpService:
    """Sends requests to one service, from any thread. `title` names the service in errors."""

    def __init__(self, title: str, timeout_s: float = TIMEOUT_S) -> None:
        self.title = title
        self.timeout_s = timeout_s
        self._paused_until = 0.0

    def request(
        self, method: str, url: str, *, is_per_user: Callable[[Response], bool] | None = None, **options: Any
    ) -> Response:
        """Send a request with the `options` of `_prepare`. The caller handles client errors.

        Status 429 pauses all requests to the service, unless `is_per_user` is true for that response.
        """
        if (wait_s := self._paused_until - time.monotonic()) > 0:
            raise ProviderUnavailable(self.title, "is limiting this server's requests", wait_s)
        response = self._send(method, url, options)
        if response.status_code == 429:
            wait_s = self.retry_after_s(response)
            if is_per_user is not None and is_per_user(response):
                raise ProviderUnavailable(self.title, "is limiting this player's requests", wait_s)
            # Services ban clients that keep sending. Another thread may have been told to wait longer.
            self._paused_until = max(self._paused_until, time.monotonic() + wait_s)
            raise ProviderUnavailable(self.title, "is limiting this server's requests", wait_s)
        if response.status_code == 408 or response.status_code >= 500:
            problem = f"has failed with HTTP status {response.status_code}"
            raise ProviderUnavailable(self.title, problem, self.retry_after_s(response))
        return response

    def json(self, response: Response) -> dict[str, Any]:
        """Return the JSON object in a response. Anything else, such as a maintenance page, is an outage."""
        try:
            body = response.json()
        except ValueError, RecursionError:
            body = None
        if not isinstance(body, dict):
            raise ProviderUnavailable(self.title, f"has sent an invalid reply (HTTP {response.status_code})")
        return body

    def retry_after_s(self, response: Response) -> float:
        """Return how long the service asks to wait."""
        try:
            seconds = float(response.headers.get("Retry-After", ""))
        except ValueError:
            return RETRY_S
        return min(max(seconds, 0.0), MAX_RETRY_S) if isfinite(seconds) else RETRY_S

    def _send(self, method: str, url: str, options: dict[str, Any]) -> Response:
        try:
            return send(self._prepare(method, url, **options))
        except TooLarge:
            problem = f"has sent more than {MAX_REPLY_BYTES:,} bytes"
        except Unreachable as error:
            problem = f"cannot be reached ({error})"
        except ValueError as error:  # it can quote what could not be encoded
            problem = f"cannot be reached ({type(error).__name__})"
        raise ProviderUnavailable(self.title, problem)  # `from None` would keep the error as `__context__`

    def _prepare(
        self,
        method: str,
        url: str,
        *,
        params: Mapping[str, object] | None = None,
        data: Mapping[str, object] | str | bytes | None = None,
        json: object = None,
        headers: Mapping[str, str] | None = None,
        auth: tuple[str, str] | None = None,
        verify: str | None = None,
    ) -> Request:
        """Encode a request. A mapping in `data` is a form, `auth` a Basic login, and `verify` a CA bundle."""
        implied = {}
        if query := _encode_form(params or {}):
            url += f"{'&' if '?' in url else '?'}{query}"
        if isinstance(data, Mapping):
            data = _encode_form(data)
            implied["Content-Type"] = "application/x-www-form-urlencoded"
        elif json is not None:
            data = dumps(json, allow_nan=False)
            implied["Content-Type"] = "application/json"
        if auth is not None:
            implied["Authorization"] = f"Basic {b64encode(':'.join(auth).encode()).decode()}"
        for name in headers or ():
            implied.pop(name.title(), None)
        scheme = urlsplit(url).scheme
        try:
            proxy = find_proxy(url, scheme, "all")
        except ValueError as error:
            raise Unreachable(str(error)) from None
        return Request(
            method,
            url,
            {**implied, **(headers or {})},
            self.timeout_s,
            MAX_REPLY_BYTES,
            body=data.encode() if isinstance(data, str) else data,
            proxy=proxy,
            roots=verify or os.getenv("REQUESTS_CA_BUNDLE") or os.getenv("CURL_CA_BUNDLE") or certifi.where(),
        )


def _encode_form(fields: Mapping[str, object]) -> str:
    return urlencode({name: value for name, value in fields.items() if value is not None}, doseq=True)
