"""A name alone opens no account: the gateway's providers together with a worker's logins."""

from __future__ import annotations

from typing import Any

import pytest

from connserver import Context, Login, Plugin
from connserver.auth.identity import UserIdentity
from connserver.auth.player_keys import player_of
from connserver.parts import Accounts
from connserver.protocol.ids import named_id
from gateway.authentication import Anonymous, ByPlugin, OrAnyone
from gateway.connection.before_login import login_of
from partition.features.sessions.auth.name_logins import TEST_ROLE
from partition.testing import TestWorld

KEY, OTHER_KEY = "key-" + "a" * 43, "key-" + "b" * 43
PLAYER = player_of(KEY)


def with_accounts() -> Plugin:
    plugin = Plugin("game", "1")
    Accounts(plugin, "account")
    return plugin


def with_passwords() -> Plugin:
    plugin = Plugin("game", "1")

    @plugin.login
    def check(ctx: Context, user: str, password: str = "") -> Login | None:
        return Login() if password == "sesame" else None

    return plugin


class Game:
    """A cluster with the default provider or, with `dev`, one that runs this provider under `dev`."""

    def __init__(self, *plugins: Plugin, dev: str = "") -> None:
        self.world = TestWorld(plugins, groups=1)
        self.dev = dev
        self.provider: Any = OrAnyone(ByPlugin(), lambda: "1") if dev == "plugin" else Anonymous(lambda: "1")

    def admits(self, **fields: Any) -> bool:
        return self.accepts(self.provider.identify({"msg": "login", **fields}, 0.0))

    def accepts(self, identity: UserIdentity) -> bool:
        (group,) = self.world._cluster.groups
        services = group.session_services
        services.logins._names._dev_provider = self.dev
        user = named_id("user", identity.user)
        with group.event(self.world.now):
            _, error = services.logins.authenticate(user, identity.user, login_of(identity, ""))
            if error is None:
                services.user_creation.create(identity.user)
        self.roles = services.roles.of(user)
        return error is None


@pytest.mark.parametrize("dev", ["", "anonymous", "plugin"])
@pytest.mark.parametrize("has_accounts", [False, True])
def test_a_player_needs_the_key(has_accounts: bool, dev: str) -> None:
    game = Game(*[with_accounts()][:has_accounts], dev=dev)
    assert game.admits(token=KEY)
    assert not game.admits(user=PLAYER)
    assert not game.admits(user=PLAYER, token=OTHER_KEY)
    assert game.admits(user=PLAYER, token=KEY)


def test_a_login_handler_decides_from_the_moment_it_is_attached() -> None:
    game = Game()
    assert game.admits(user="ann") and game.admits()
    game.world.use([with_passwords()])
    assert not game.admits(user="ann") and not game.admits()
    assert game.admits(user="ann", password="sesame")


def test_with_accounts_only_dev_has_test_users() -> None:
    game = Game(dev="anonymous")
    assert game.admits(user="ann")
    game.world.use([with_accounts()])
    assert game.admits(user="ann") and not game.roles
    game.dev = ""
    assert not game.admits(user="ann")


@pytest.mark.parametrize("dev", ["anonymous", "plugin", "jwt"])
def test_under_dev_a_name_opens_only_users_who_never_had_credentials(dev: str) -> None:
    game = Game(dev=dev) if dev == "jwt" else Game(with_passwords(), dev=dev)

    def log_in_with_credentials(user: str) -> bool:
        return game.accepts(UserIdentity(user)) if dev == "jwt" else game.admits(user=user, password="sesame")

    assert log_in_with_credentials("bob")
    assert not game.admits(user="bob")
    assert game.admits(user="ann") and game.admits(user="ann") and game.roles == {TEST_ROLE}
    assert log_in_with_credentials("ann")
    assert not game.admits(user="ann")
