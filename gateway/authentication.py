"""Login providers: they decide which user a `login` message is for.

A gateway verifies tokens itself (`connserver.auth`), so that clients can log in while a group has no
worker.

Invariant: a user name that is not from a verified token has a `proof`. The worker of the user's home group
decides about it, because only that worker knows whether a plugin has a login handler at this moment.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from connserver.auth.identity import UserIdentity, user_name
from connserver.auth.player_keys import player_of
from connserver.config import AuthConfig
from connserver.limits import GUEST_ROLE
from connserver.protocol.model import Message, Value
from connserver.protocol.names import TEMPORARY_GUEST_PREFIX


class Authenticator(Protocol):
    """A login provider. `implicit`: a client is logged in by its first call, without `login`.

    `wall` is the time in Unix seconds."""

    implicit: bool

    @property
    def problem(self) -> str:
        """Why some or all tokens cannot be verified now, in a sentence; or ""."""

    def identify(self, message: Message, wall: float) -> UserIdentity:
        """Authenticate a `login`. Raises ClientError if it is rejected, and Undecided if it must be retried
        later.
        """

    def refresh(self, wall: float) -> None:
        """Reload secrets and keys that have changed. Called periodically and on SIGHUP."""


class Anonymous:
    """Passes on any user name. Guests get a generated name, which persists if they have a key."""

    __slots__ = ("_nonce", "implicit")
    problem = ""

    def __init__(self, nonce: Callable[[], str]) -> None:
        self.implicit = True
        self._nonce = nonce

    def refresh(self, wall: float) -> None:
        """There are no keys."""

    def identify(self, message: Message, wall: float) -> UserIdentity:
        """The user named in `user`, else the player with the key in `token`, else a new guest."""
        user = _claimed_user(message)
        if user is None or user == "":
            return UserIdentity(TEMPORARY_GUEST_PREFIX + self._nonce(), (GUEST_ROLE,), proof=_proof(message))
        return UserIdentity(user_name(user, "bad_argument"), proof=_proof(message))


class ByPlugin:
    """Leaves the decision to a plugin, at the worker of the user's home group. Nothing is verified here."""

    __slots__ = ("implicit",)
    problem = ""

    def __init__(self) -> None:
        self.implicit = False

    def refresh(self, wall: float) -> None:
        """There are no keys."""

    def identify(self, message: Message, wall: float) -> UserIdentity:
        """The user named in `user`, else the player with the key in `token`, with all fields as `proof`."""
        return UserIdentity(user_name(_claimed_user(message), "unauthorized"), proof=_proof(message))


class OrAnyone:
    """Passes logins with credentials to `provider`, and a bare name to the worker. For `cs-cluster dev`."""

    __slots__ = ("_anonymous", "_provider", "implicit")

    def __init__(self, provider: Authenticator, nonce: Callable[[], str]) -> None:
        self.implicit = provider.implicit
        self._provider = provider
        self._anonymous = Anonymous(nonce)

    @property
    def problem(self) -> str:
        """See Authenticator."""
        return self._provider.problem

    def refresh(self, wall: float) -> None:
        """See Authenticator."""
        self._provider.refresh(wall)

    def identify(self, message: Message, wall: float) -> UserIdentity:
        """See Authenticator."""
        has_credentials = any(value for name, value in message.items() if name not in ("msg", "id", "user"))
        if has_credentials:
            return self._provider.identify(message, wall)
        return self._anonymous.identify(message, wall)


def authenticator(
    config: AuthConfig, nonce: Callable[[], str], folder: Path | None = None, *, is_open: bool = False
) -> Authenticator:
    """Create the configured login provider; ConfigError if its secret cannot be used.

    `folder`: where the gateways of this host share keys that they have fetched. `is_open`: see OrAnyone.
    """
    if is_open:
        return OrAnyone(authenticator(config, nonce, folder), nonce)
    if config.provider == "anonymous":
        return Anonymous(nonce)
    if config.provider == "plugin":
        return ByPlugin()
    from connserver.auth.tokens import tokens

    return tokens(config, folder)


def _proof(message: Message) -> Message:
    return {name: value for name, value in message.items() if name not in ("msg", "id")}


def _claimed_user(message: Message) -> Value:
    """The user that a login names by itself, or by the key of a player."""
    user = message.get("user")
    if user is None or user == "":
        return player_of(message.get("token"))
    return user
