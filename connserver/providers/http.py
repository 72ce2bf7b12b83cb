"""The HTTP client of all providers, which turns every kind of outage into `ProviderUnavailable`.

Invariant: no exception that leaves this module contains a URL, a header or a body, or is chained to one that
does. They can contain keys, and players see the reason of a refusal.
"""

from __future__ import annotations

import http.client
import io
import logging
import socket
import time
from collections.abc import Callable
from contextvars import ContextVar
from math import isfinite
from typing import Any, Final

import requests
from requests import Response as Response
from requests.adapters import HTTPAdapter

from connserver.plugin.providers import ProviderUnavailable

TIMEOUT_S: Final = 8.0
"""For connecting, and then for the whole reply."""
MAX_REPLY_BYTES: Final = 32 * 2**20
"""After decompression. Steam's largest report fits."""
RETRY_S: Final = 5.0
MAX_RETRY_S: Final = 3600.0

_is_sending = ContextVar("is_sending", default=False)
for _name in ("urllib3.connection", "urllib3.connectionpool"):  # they log URLs, with players' tickets
    logging.getLogger(_name).addFilter(lambda record: not _is_sending.get())


class HttpService:
    """Sends requests to one service, from any thread. `title` names the service in errors."""

    def __init__(self, title: str, timeout_s: float = TIMEOUT_S) -> None:
        self.title = title
        self.timeout_s = timeout_s
        self._paused_until = 0.0

    def request(
        self, method: str, url: str, *, is_per_user: Callable[[Response], bool] | None = None, **options: Any
    ) -> Response:
        """Send a request with the `options` of `requests.request`. The caller handles client errors."""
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

    def json(self, response: requests.Response) -> dict[str, Any]:
        """Return the JSON object in a response. Anything else, such as a maintenance page, is an outage."""
        try:
            body = response.json()
        except (ValueError, RecursionError):
            body = None
        if not isinstance(body, dict):
            raise ProviderUnavailable(self.title, f"has sent an invalid reply (HTTP {response.status_code})")
        return body

    def retry_after_s(self, response: requests.Response) -> float:
        """Return how long the service asks to wait."""
        try:
            seconds = float(response.headers.get("Retry-After", ""))
        except ValueError:
            return RETRY_S
        return min(max(seconds, 0.0), MAX_RETRY_S) if isfinite(seconds) else RETRY_S

    def _send(self, method: str, url: str, options: dict[str, Any]) -> requests.Response:
        _is_sending.set(True)
        try:
            with requests.Session() as session:
                for scheme in ("http://", "https://"):
                    session.mount(scheme, _DeadlineAdapter())
                # Unlike `stream=True`, a hook also limits the body of a redirect.
                session.hooks["response"].append(self._read_body)
                return session.request(method, url, timeout=self.timeout_s, allow_redirects=False, **options)
        except (requests.RequestException, ValueError) as error:  # a ValueError quotes an invalid header
            problem = f"cannot be reached ({type(error).__name__})"
        finally:
            _is_sending.set(False)
        raise ProviderUnavailable(self.title, problem)  # `from None` would keep the error as `__context__`

    def _read_body(self, response: requests.Response, **options: Any) -> None:
        body = bytearray()
        with response:
            for chunk in response.iter_content(65_536):
                body += chunk
                if len(body) > MAX_REPLY_BYTES:
                    raise ProviderUnavailable(self.title, f"has sent more than {MAX_REPLY_BYTES:,} bytes")
        response._content = bytes(body)


class _DeadlineAdapter(HTTPAdapter):
    """Applies the timeout to a whole reply. `requests` restarts it whenever a byte arrives."""

    def get_connection_with_tls_context(self, *arguments: Any, **options: Any) -> Any:
        pool: Any = super().get_connection_with_tls_context(*arguments, **options)
        connection_class = pool.ConnectionCls

        def create_connection(**settings: Any) -> Any:
            connection = connection_class(**settings)
            connection.response_class = _DeadlineResponse
            return connection

        pool.ConnectionCls = create_connection
        return pool


class _DeadlineResponse(http.client.HTTPResponse):
    def __init__(self, sock: socket.socket, *arguments: Any, **options: Any) -> None:
        super().__init__(sock, *arguments, **options)
        self.fp = io.BufferedReader(_DeadlineReader(sock, self.fp))


class _DeadlineReader(io.RawIOBase):
    def __init__(self, sock: socket.socket, file: io.BufferedReader) -> None:
        self._socket = sock
        self._file = file
        self._deadline = time.monotonic() + (sock.gettimeout() or TIMEOUT_S)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int | None:
        if (remaining_s := self._deadline - time.monotonic()) <= 0:
            raise TimeoutError
        self._socket.settimeout(remaining_s)
        return self._file.raw.readinto(buffer)

    def close(self) -> None:
        self._file.close()
        super().close()
