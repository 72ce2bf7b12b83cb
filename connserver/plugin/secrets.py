"""`connserver.secret`, which gives plugins the secrets that the cluster keeps."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable
from functools import lru_cache
from typing import Final

from connserver import telemetry
from connserver.errors import ConnServerError
from connserver.telemetry.lines import hide
from connserver.util.text_file import unquoted

SecretSource = Callable[[str], str | None]
"""Returns the value of a secret, or None if it is not set. Raises `SecretUnavailable` if it is unreadable."""

MAX_SECRET_BYTES: Final = 8_192
NAME_RULE: Final = "use at most 64 ASCII letters, digits and '_', not beginning with a digit"
is_secret_name: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,63}\Z").match

_UTF16_MARKS: Final = tuple(
    mark.decode(sys.getfilesystemencoding(), "surrogateescape") for mark in (b"\xff\xfe", b"\xfe\xff")
)

_source: SecretSource | None = None
_in_use: dict[str, str] = {}

log = telemetry.get_logger(__name__)


class SecretUnavailable(ConnServerError):
    """A secret is not set or cannot be decrypted. Unlike a `ClientError`, it is reported to operators."""


def secret(name: str) -> str:
    """Return a [secret](../secrets.md), such as an API key.

    The value is the one stored with `cs-cluster secret set NAME`, or else that of the environment variable
    `NAME`. If there is neither, the handler fails with an incident that says how to set it.

    Call this where the value is used: in a handler, in `on` or `key`, or in a background function. Stored
    secrets are not available while the plugin is imported. Keep the value out of fields and the arguments of
    `ctx.call`, which are written to disk, and out of `Refused`, which the caller receives.

    Example:

        def verify(request: HttpRequest) -> None:
            request.verify_hmac(secret("NEWS_SECRET"), "X-Signature")

        @plugin.http("POST", "/news", verify=verify)
        def news(ctx: Context, request: HttpRequest) -> None:
            ctx.room("lobby").send(text=request.json()["text"])
    """
    if not is_secret_name(name):
        raise ValueError(f"{name!r} is not a valid secret name: {NAME_RULE}")
    stored = _source(name) if _source is not None else None
    value = (stored or _from_environment(name, os.environ.get(name, ""))).removeprefix("\ufeff")
    if value:  # anybody could sign with an empty key
        hide(value)
        _in_use[name] = value
        return value
    if _source is None:
        raise SecretUnavailable(
            f"the secret {name} is not available while a plugin is imported; call secret({name!r}) inside "
            "the function that uses it"
        )
    raise SecretUnavailable(
        f"the secret {name} is not set; run `cs-cluster secret set {name}`, or in a test pass "
        f"secrets={{{name!r}: …}} to TestWorld"
    )


def secrets_in_use() -> dict[str, str]:
    """Return the last value of each secret that a plugin has read in this process."""
    return _in_use.copy()


@lru_cache  # warns once
def _from_environment(name: str, value: str) -> str:
    if value.startswith(_UTF16_MARKS):  # `$(cat FILE)` drops the zeros of UTF-16, and keeps the CR
        value = value[2:].rstrip("\r\n")
    if problem := paste_problem(name, value.removeprefix("\ufeff")):
        log.warning("plugin.suspicious_variable", reason=problem)
    return value


def paste_problem(name: str, value: str) -> str:
    """Describe what was probably copied along with a secret, or return "".

    It is not removed, because it can be part of a password or of a key that has already signed something.
    """
    if "\n" in value.strip():  # a document, whose parser judges it
        return ""
    if value != value.strip():
        problem = "begins or ends with a space or a line break"
    elif value != unquoted(value):
        problem = "is enclosed in quotes"
    elif re.match(rf"(export )?{name} *=", value):
        problem = "begins with its own name"
    elif not value.isprintable():
        problem = "contains an invisible character"
    else:
        return ""
    return f"the value of {name} {problem}, which counts as part of it; if that is a mistake, set it again"


def use_secrets(source: SecretSource | None) -> SecretSource | None:
    """Make `secret` read from this source, in all threads. Returns the previous source."""
    global _source
    previous, _source = _source, source
    return previous
