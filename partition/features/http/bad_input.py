"""Tells bad input from bugs when the `verify`, `on` or `key` function of an HTTP route fails.

These functions see whatever anybody sends, and are written for well-formed requests: `request.json()["id"]`.
A missing field must not raise an alert, but a bug must, because it rejects real payments. The functions
therefore get a request that records which values they read.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Final

from connserver.plugin.http import HttpRequest, HttpResponse

BY_ROUTE: Final = "(verify)"
"""Stands for the consent of a route's `verify` function. No header has this name."""
_JSON_TYPES: Final = (dict, list, str, int, float, type(None))


class MissingField(KeyError):
    """The request lacks a JSON member, header or query parameter."""


class _Fields(dict[str, Any]):
    """A JSON object, the headers or the query. Each value that is looked up is added to `reads`."""

    def __init__(self, fields: Any, reads: list[tuple[Any, bool]], *, is_json: bool) -> None:
        super().__init__(fields)
        self._reads = reads
        self._is_json = is_json

    def __getitem__(self, name: str) -> Any:
        if name not in self:
            raise MissingField(name)
        return self.get(name)

    def get(self, name: str, default: Any = None) -> Any:
        value = super().get(name, default)
        self._reads.append((value, self._is_json))
        return value


class TrackedRequest(HttpRequest):
    """A request that records whether the plugin has verified its signature."""

    @cached_property
    def verified(self) -> set[str]:
        """The headers in which `verify_hmac` has found a valid signature, and BY_ROUTE.

        The request is *authentic* unless this is empty.
        """
        return set()

    @cached_property
    def responses(self) -> list[HttpResponse]:
        """What the route's `verify` function has answered, if anything."""
        return []

    @cached_property
    def selected(self) -> dict[str, str]:
        """What the route's `key` and `on` functions have returned so far."""
        return {}

    def verify_hmac(self, key: str | bytes, header: str, **options: Any) -> None:
        if self.is_replay and header.lower() in self.verified:
            return  # the secret may have been replaced since
        super().verify_hmac(key, header, **options)
        self.verified.add(header)


@dataclass(frozen=True, slots=True)
class WatchedRequest(TrackedRequest):
    """A request that records what is read from it. `reads`: (value, whether it is from the JSON body)."""

    reads: list[tuple[Any, bool]] = field(default_factory=list, hash=False, repr=False)

    @classmethod
    def of(cls, request: TrackedRequest) -> WatchedRequest:
        """A copy of a request, from which nothing has been read."""
        reads: list[tuple[Any, bool]] = []
        headers = _Fields(request.headers, reads, is_json=False)
        fields = (request.method, request.target, headers, request.body, request.is_replay)
        watched = cls(*fields, reads, path_params=_Fields(request.path_params, reads, is_json=False))
        watched.__dict__["verified"] = request.verified  # a signature counts even if the function then fails
        return watched

    @property
    def query(self) -> dict[str, str]:
        return _Fields(super(WatchedRequest, self).query, self.reads, is_json=False)

    def json(self) -> Any:
        value = self._parse_json(lambda members: _Fields(members, self.reads, is_json=True))
        if not isinstance(value, dict):  # an object is what plugins expect, so it explains no exception
            self.reads.append((value, True))
        return value

    def contains(self, value: object) -> bool:
        """Whether this value was read from the request, as opposed to made by the plugin."""
        return any(value is read for read, _ in self.reads)

    def explains(self, error: Exception) -> bool:
        """Whether the contents of the request are the likely cause of an exception."""
        if isinstance(error, MissingField | UnicodeError | json.JSONDecodeError):
            return True
        if not self.reads:
            return False
        value, is_json = self.reads[-1]
        if isinstance(error, AttributeError):  # `.get` of a list, `.lower` of null; not a misspelled method
            is_method = any(hasattr(kind, error.name or "") for kind in _JSON_TYPES)
            return is_method and isinstance(error.obj, _JSON_TYPES)
        if isinstance(error, KeyError):  # the value was looked up in a table of the plugin
            return any(map(self.contains, error.args))
        if isinstance(error, TypeError) and not is_json:  # hmac.compare_digest takes only ASCII strings
            return value is None or (isinstance(value, str) and not value.isascii())
        return isinstance(error, TypeError | ValueError | IndexError)
