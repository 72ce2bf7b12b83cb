"""The blocking HTTP client for external services: providers, and the keys of identity providers.

It keeps connections and enforces a total timeout. It never follows a redirect or stores a cookie.
"""

from __future__ import annotations

from connserver.runtime.http_client.messages import Request, Response, TimedOut, TooLarge, Unreachable
from connserver.runtime.http_client.proxies import find_proxy

__all__ = ["Request", "Response", "TimedOut", "TooLarge", "Unreachable", "find_proxy", "send"]


def send(request: Request) -> Response:
    """Send a request from any thread, and wait for the whole response. Raises Unreachable or TooLarge."""
    from connserver.runtime.http_client import pool  # aiohttp takes 15 MB, and most processes never send

    return pool.send(request)
