"""Runs the `SignInProvider`s of `Accounts`, each in its own threads, so that an outage delays no other."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from inspect import signature
from typing import Annotated, Final, TypeVar

from connserver import Bounds, Context, Object, Plugin, Refused, Reply
from connserver.errors import ConnServerError
from connserver.parts import part
from connserver.parts.accounts.records import calling_device
from connserver.parts.identity_providers import SignInProvider
from connserver.parts.part import Part
from connserver.plugin.providers import ProviderError, resolve

T = TypeVar("T")

MAX_SUBJECT_CHARS: Final = 255
THREADS: Final = 8


class Verifier(Part):
    """The background functions of one provider. They are not durable, so that no token is stored."""

    def __init__(self, plugin: Plugin, name: str, provider: SignInProvider) -> None:
        if not isinstance(provider.name, str) or not re.fullmatch(r"[a-z][a-z0-9_-]{0,31}", provider.name):
            raise ValueError(
                f"accounts {name}: {type(provider).__name__} has the name {provider.name!r}; use up to 32 "
                "lowercase letters, digits, '_' and '-', starting with a letter"
            )
        self._provider = provider
        plugin.providers.append(provider)
        super().__init__(plugin, f"{name}.{provider.name}")

    @part.background("identify", queue=lambda self: self.name, threads=THREADS)
    def identify(self, token: str, switch: bool, move: bool = False) -> list[str]:
        """Verify a token, like `identity_names`. `switch` and `move` are for the `then` callback."""
        subject = self._ask(resolve(self._provider).subject, token)
        if not (isinstance(subject, str) and 0 < len(subject) <= MAX_SUBJECT_CHARS and subject.isprintable()):
            raise ProviderError(
                f"{self.name}: `subject` returned an invalid {type(subject).__name__}; return a string of 1 "
                f'to {MAX_SUBJECT_CHARS} printable characters, or raise Refused("bad_token")'
            )
        # Twice, so that it is looked up first: a player who cannot link it may still switch to its owner.
        return [f"{self._provider.name} {subject}"] * 2

    @part.background("exchange", queue=lambda self: self.name, threads=THREADS)
    def exchange(self, code: str, redirect_uri: str, code_verifier: str = "") -> dict[str, str]:
        """See `SignInProvider.exchange`."""
        exchange = resolve(self._provider).exchange
        if not code_verifier:
            return self._ask(exchange, code, redirect_uri)
        try:
            signature(exchange).bind(code, redirect_uri, code_verifier=code_verifier)
        except TypeError:
            reason = f"{self._provider.name} does not support PKCE; authorize without `code_verifier`"
            raise Refused("bad_token", reason) from None
        return self._ask(exchange, code, redirect_uri, code_verifier=code_verifier)

    def _ask(self, method: Callable[..., T], *credentials: str, **options: str) -> T:
        try:
            return method(*credentials, **options)
        except ConnServerError:
            raise
        except Exception as error:  # HTTP libraries quote the URL, and incidents are logged
            problem = f"{type(error).__name__}, whose message is omitted because it may contain a token"
            raise ProviderError(f"{self.name}: {problem}").with_traceback(error.__traceback__) from None


class CodeExchange(Part):
    """Redeems codes in a request of its own, because the reply to a request with any effect is logged."""

    def __init__(self, plugin: Plugin, name: str, verifiers: Mapping[str, Verifier]) -> None:
        self._verifiers = verifiers
        super().__init__(plugin, name)

    @part.method("exchange", rate_hz=0.5)
    def _exchange(
        self,
        ctx: Context,
        me: Object,
        provider: str,
        auth_code: Annotated[str, Bounds(max_length=2048)],
        redirect_uri: Annotated[str, Bounds(max_length=2048)] = "",
        code_verifier: Annotated[str, Bounds(max_length=128)] = "",
    ) -> Reply[dict[str, str]]:
        """Exchange an OAuth2 code for the `token` that `connect` takes."""
        calling_device(ctx)  # excludes HTTP, where an idempotency key would store the reply
        verifier = verifier_named(self._verifiers, provider)
        return ctx.background(
            verifier.exchange, code=auth_code, redirect_uri=redirect_uri, code_verifier=code_verifier
        )


def verifier_named(verifiers: Mapping[str, Verifier], provider: str) -> Verifier:
    """Return the verifier that a client has asked for, or raise `Refused`."""
    if provider not in verifiers:
        remedy = f"use {' or '.join(verifiers)}" if verifiers else "omit it for an ID token"
        raise Refused("unknown_provider", f"this game has no `provider` named {provider[:32]!r}; {remedy}")
    return verifiers[provider]
