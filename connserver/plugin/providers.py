"""`Provider`: what all external services of the parts have in common, and how tests replace them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import ClassVar, Final, cast

from connserver.errors import ConnServerError, Refused

ISOLATED: Final = "external calls are off on this copy of the game; see external_calls in local.toml"


class Provider:
    """The base class of `SignInProvider`, `Mailer` and `Store`, which connect parts to external services.

    * `name`: identifies the service to clients and in stored data, so it must never change.
    * `secrets`: the names of the secrets that it reads, for `cs-cluster check --production`.

    A provider's methods run in background threads, several at once. They raise `Refused` if the service
    rejects what a player has sent, and `ProviderUnavailable` if it is down. Other exceptions are incidents.
    """

    role: ClassVar[str] = ""  # a fake replaces the provider that has its role and name
    name: str = ""
    secrets: Sequence[str] = ()

    def development_settings(self) -> list[str]:
        """Describe the options that are unfit for a public server, for `cs-cluster check --production`."""
        return []


class ProviderUnavailable(Refused):
    """An external service is down or overloaded. Clients get the code `provider_unavailable`.

    A durable job that raises it is retried, after at least `retry_after_s` seconds.
    """

    def __init__(self, service: str, problem: str = "is unavailable", retry_after_s: float = 5.0) -> None:
        reason = f"{service} {problem}; try again later"
        super().__init__("provider_unavailable", reason, retry_after_ms=round(1000 * retry_after_s))


class ProviderError(ConnServerError):
    """A service has rejected the game's configuration. Unlike `Refused`, it is reported to operators."""


@dataclass(frozen=True, slots=True)
class ProviderSettings:
    """`is_dev`: plugins run under `cs-cluster dev`. `fakes`: those that a `TestWorld` was given.

    `is_isolated`: the game must not affect the outside, as in the rehearsal of a restore.
    """

    is_dev: bool = False
    fakes: Sequence[Provider] = ()
    cluster: str = ""
    is_isolated: bool = False


_settings = ProviderSettings()


def use_provider_settings(settings: ProviderSettings) -> ProviderSettings:
    """Apply these settings to all threads. Returns the previous ones."""
    global _settings
    previous, _settings = _settings, settings
    return previous


def is_dev() -> bool:
    """Whether the calling handler or background function runs under `cs-cluster dev`."""
    return _settings.is_dev


def is_isolated() -> bool:
    """Whether mailers, stores and durable jobs are off."""
    return _settings.is_isolated


def refuse_if_isolated() -> None:
    """Refuse as in an outage, so that clients keep their receipts."""
    if _settings.is_isolated:
        raise Refused("provider_unavailable", ISOLATED, retry_after_ms=60_000)


def cluster_name() -> str:
    """Return the name of the cluster in which the calling handler runs."""
    return _settings.cluster


def resolve[P: "Provider"](provider: P) -> P:
    """Return the provider or its fake. A part calls this at each use."""
    if provider.role == "store":  # mail is sent by durable jobs, which are held
        refuse_if_isolated()
    key = provider.role, provider.name
    return cast(P, next((fake for fake in _settings.fakes if (fake.role, fake.name) == key), provider))
