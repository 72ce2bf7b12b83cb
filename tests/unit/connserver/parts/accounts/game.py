"""The game of the tests of `Accounts`, and its identity provider."""

from collections.abc import Sequence
from typing import Any

from connserver import Context, Object, Plugin, parts
from partition.testing import Client, TestWorld
from tests.support.accounts import ask, outcome
from tests.support.identity_provider import IdentityProvider
from tests.unit.connserver.parts.shared_plugins import shared_plugin

ISSUER, SHORT_ISSUER = "https://id.example", "id.example"
provider = IdentityProvider()
ACCEPTED = parts.IdentityProvider([ISSUER, SHORT_ISSUER], ["web", "app"], provider.address)


def new_game(**options: Any) -> Plugin:
    plugin = Plugin("game", "1.0")
    accepted = parts.IdentityProvider(ACCEPTED.issuer, ACCEPTED.audience, ACCEPTED.jwks)
    parts.Accounts(plugin, "account", **{"guest_days": 30, "providers": [accepted], **options})
    parts.Moderation(plugin, "moderation")

    @plugin.kind("player")
    class Player(Object):
        gold: int = 0

    @plugin.method("game.earn")
    def earn(ctx: Context, me: Player) -> int:
        me.gold += 5
        return me.gold

    @plugin.method("game.buy", payment=True)
    def buy(ctx: Context, me: Player) -> None:
        me.gold += 100

    @plugin.method("game.erase")
    def erase(ctx: Context, me: Player) -> None:
        ctx.erase_user(me)

    return plugin


def shared_game(providers: Sequence[Any] = (ACCEPTED,), **options: Any) -> Plugin:
    """Like `new_game`, for `assembled_world`. The providers forget the keys from earlier tests."""
    for each in providers:
        if isinstance(each, parts.IdentityProvider):
            each._tokens.clear()
    return shared_plugin(new_game, providers=list(providers), **options)


def token(subject: str, issuer: str = ISSUER, audience: Any = "web") -> str:
    return provider.token(iss=issuer, aud=audience, sub=subject)


def connect(
    world: TestWorld, client: Client, subject: str, issuer: str = ISSUER, audience: Any = "web"
) -> str:
    return outcome(ask(world, client, "connect", token=token(subject, issuer, audience)))
