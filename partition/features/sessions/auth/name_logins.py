"""Logins that neither a token nor a plugin's handler verifies: anonymous ones, and the test users of `dev`.

Invariant: a name alone never opens an account that has credentials. Where a client connects from does not
count, because a tunnel makes a stranger look local.
"""

from __future__ import annotations

from typing import Final

from connserver.auth.player_keys import is_player_name, player_of
from connserver.cluster.messages.streams import LoginRequest
from connserver.errors import ClientError
from connserver.limits import GUEST_ROLE
from partition.features.dispatcher import GroupOutcomes
from partition.features.sessions.auth.roles import UserRoles

TEST_ROLE: Final = "test-user"
"""Marks the users whom a name has created under `dev`, in a game where any name could have credentials."""


class NameLogins:
    """Decides which names log in unverified. `by_plugin`: the provider is "plugin". `dev_provider`: see
    `LocalConfig`."""

    def __init__(
        self, outcomes: GroupOutcomes, roles: UserRoles, *, by_plugin: bool, dev_provider: str
    ) -> None:
        self._outcomes = outcomes
        self._roles = roles
        self._by_plugin = by_plugin
        self._dev_provider = dev_provider

    def is_unverified(self, login: LoginRequest) -> bool:
        """Whether neither the gateway nor a plugin's login handler verifies this login."""
        if login.proof is None:
            return False
        if not self._by_plugin and self._outcomes.plugins.login is None:
            return True
        has_credentials = any(value for name, value in login.proof.items() if name != "user")
        return bool(self._dev_provider) and not has_credentials

    def refusal(self, user: int, name: str, login: LoginRequest) -> ClientError | None:
        """Return why an unverified login may not have this name."""
        if is_player_name(name):
            if player_of((login.proof or {}).get("token")) == name:
                return None
            return ClientError("unauthorized", f"login: {name} needs its device key as `token`")
        is_new = self._outcomes.dispatcher.user_name(user) is None
        if is_new or not self._marks_test_users() or TEST_ROLE in self._roles.of(user):
            return None
        return ClientError(
            "unauthorized",
            f"login: {name} may have credentials, so the name is not enough; send them, choose another name, "
            f"or run `cs-cluster user role` to give this user the role {TEST_ROLE}",
        )

    def record(self, user: int, name: str, login: LoginRequest) -> None:
        """After an accepted login, mark a test user, or unmark one who has turned out to have credentials."""
        granted = self._roles.of(user)
        if not self.is_unverified(login):
            if TEST_ROLE in granted:
                self._roles.replace(name, granted - {TEST_ROLE})
        elif self._marks_test_users() and GUEST_ROLE not in (login.roles or ()) and not is_player_name(name):
            self._roles.replace(name, granted | {TEST_ROLE})

    def _marks_test_users(self) -> bool:
        """Whether this is `dev`, and names other than those of device keys can have credentials."""
        if not self._dev_provider:
            return False
        if self._dev_provider in ("hmac", "jwt"):
            return True
        plugins = self._outcomes.plugins
        return plugins.login is not None and not plugins.accounts  # those admit only `player-…`
