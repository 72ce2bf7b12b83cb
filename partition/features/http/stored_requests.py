"""Converts a webhook to the form that the ledger keeps, which has no credentials, and back."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import quote

from connserver.plugin.secrets import secret, secrets_in_use
from partition.features.http.bad_input import TrackedRequest
from partition.features.ledger.entries import Webhook

MIN_SECRET_CHARS: Final = 8
"""A shorter value can occur by chance, as in an amount, which must not change with the secret."""
MARK: Final = "\0"
_is_private_header: Final = re.compile(r"auth|cookie|token|secret|pass|api.?key|forwarded|-ip$").search


@dataclass(frozen=True, slots=True)
class _Spelling:
    """A way in which a request can contain a secret, and what stands in for it in the ledger."""

    value: str
    placeholder: str


def _spellings(name: str, value: str) -> list[_Spelling]:
    return [_Spelling(value, f"{MARK}{name}{MARK}"), _Spelling(quote(value, safe=""), f"{MARK}%{name}{MARK}")]


def stored_form(request: TrackedRequest, scope: str) -> Webhook:
    """Replace the game's secrets by their names, and drop the headers that may have other credentials."""
    target = request.target
    body = request.body
    headers = dict(request.headers)
    names = []
    for name, value in secrets_in_use().items():
        if len(value) < MIN_SECRET_CHARS:
            continue
        before = target, body, headers
        for each in _spellings(name, value):
            target, body, headers = _replaced(target, body, headers, each.value, each.placeholder)
        if (target, body, headers) != before:
            names.append(name)
    headers = {name: text for name, text in headers.items() if MARK in text or not _is_private_header(name)}
    verified = tuple(sorted(header.lower() for header in request.verified))
    return Webhook(scope, request.method, target, headers, body, verified, tuple(names))


def with_request(function: Callable[..., Any], webhook: Webhook) -> Callable[..., Any]:
    """Return a handler that passes a stored request on. Only a running handler can read the secrets."""

    def run(*arguments: Any) -> Any:
        target, body, headers = webhook.target, webhook.body, webhook.headers
        for name in webhook.secrets:
            for each in _spellings(name, secret(name)):
                target, body, headers = _replaced(target, body, headers, each.placeholder, each.value)
        request = TrackedRequest(webhook.method, target, headers, body, is_replay=True)
        request.verified.update(webhook.verified)
        return function(*arguments, request)

    return run


def _replaced(
    target: str, body: bytes, headers: dict[str, str], old: str, new: str
) -> tuple[str, bytes, dict[str, str]]:
    headers = {name: text.replace(old, new) for name, text in headers.items()}
    old_bytes = old.encode(errors="surrogateescape")
    new_bytes = new.encode(errors="surrogateescape")
    return target.replace(old, new), body.replace(old_bytes, new_bytes), headers
