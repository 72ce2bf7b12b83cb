"""Converts a webhook to the form that the ledger keeps, which has no credentials, and back."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Any, Final
from urllib.parse import quote

from connserver.plugin.secrets import SecretUnavailable, secret, secrets_in_use
from partition.features.http.bad_input import TrackedRequest
from partition.features.ledger.entries import Webhook

MIN_SECRET_CHARS: Final = 8
"""A shorter value can occur by chance, as in an amount, which must not change with the secret."""
MARK: Final = "\0"
_is_private_header: Final = re.compile(r"auth|cookie|token|secret|pass|api.?key|forwarded|-ip$").search


@dataclass(frozen=True, slots=True)
class _Spelling:
    """The `pattern` of a secret in one encoding, what stands in for it, and the `value` for a replay."""

    pattern: str
    placeholder: str
    value: str


@lru_cache
def _spellings(name: str, value: str) -> list[_Spelling]:
    """Encoders differ in which characters they escape, so the patterns allow it for each one."""
    return [
        _Spelling(re.escape(value), f"{MARK}{name}{MARK}", value),
        _Spelling("".join(map(_in_url, value)), f"{MARK}%{name}{MARK}", quote(_encode(value), safe="")),
        _Spelling("".join(map(_in_json, value)), f'{MARK}"{name}{MARK}', json.dumps(value)[1:-1]),
    ]


def _in_url(character: str) -> str:
    escaped = "".join(f"%{byte:02x}" for byte in _encode(character))
    return _any_of(character, character.replace(" ", "+"), escaped)


def _in_json(character: str) -> str:
    short = json.dumps(character)[1:-1].replace("/", r"\/")
    return _any_of(character, short, rf"\u{ord(character):04x}")


def _any_of(character: str, short: str, hexadecimal: str) -> str:
    if character.isascii() and character.isalnum():
        return character
    # The group is atomic, because equal alternatives would make a near match take exponential time.
    return f"(?>(?i:{re.escape(hexadecimal)})|{re.escape(short)}|{re.escape(character)})"


def _encode(text: str) -> bytes:
    return text.encode(errors="surrogateescape")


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
            target, body, headers = _replaced(target, body, headers, each.pattern, each.placeholder)
        if (target, body, headers) != before:
            names.append(name)
    headers = {name: text for name, text in headers.items() if MARK in text or not _is_private_header(name)}
    verified = tuple(sorted(header.lower() for header in request.verified))
    return Webhook(
        scope=scope,
        method=request.method,
        target=target,
        headers=headers,
        body=body,
        verified=verified,
        secrets=tuple(names),
    )


def with_request(function: Callable[..., Any], webhook: Webhook) -> Callable[..., Any]:
    """Return a handler that passes a stored request on. Only a running handler can read the secrets."""

    def run(*arguments: Any) -> Any:
        target = webhook.target
        body = webhook.body
        headers = webhook.headers
        for name in webhook.secrets:
            for each in _spellings(name, _present_value(name)):
                target, body, headers = _replaced(target, body, headers, each.placeholder, each.value)
        request = TrackedRequest(webhook.method, target, headers, body, is_replay=True)
        request.verified.update(webhook.verified)
        return function(*arguments, request)

    return run


def _present_value(name: str) -> str:
    try:
        return secret(name)
    except SecretUnavailable:  # a handler that needs it fails when it reads it
        return ""


def _replaced(
    target: str, body: bytes, headers: dict[str, str], pattern: str, new: str
) -> tuple[str, bytes, dict[str, str]]:
    substitute = partial(re.compile(pattern).sub, lambda match: new)
    headers = {name: substitute(text) for name, text in headers.items()}
    return substitute(target), _encode(substitute(body.decode(errors="surrogateescape"))), headers
