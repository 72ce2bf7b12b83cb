"""`FakeSignIn`, which replaces a sign-in provider in tests."""

from __future__ import annotations

from connserver import Refused
from connserver.parts.identity_providers import SignInProvider
from connserver.plugin.providers import ProviderUnavailable


class FakeSignIn(SignInProvider):
    """Replaces the `SignInProvider` with this name in a `TestWorld`. Set `is_down` to simulate an outage.

    Example:

        from connserver import Plugin
        from connserver.parts import Accounts
        from connserver.testing import FakeSignIn

        steam, game = FakeSignIn("steam"), Plugin("game", "1.0")
        Accounts(game, "account", providers=[steam])
        world = TestWorld([game], fakes=[steam])
        laptop, desktop = world.guest("laptop"), world.guest("desktop")
        for device in (laptop, desktop):
            reply = device.call("account.connect", provider="steam", token=steam.token("4711"))
            assert reply["user"] == laptop.user
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.is_down = False

    def token(self, subject: str) -> str:
        """Return a valid token or OAuth2 code for the user with this ID."""
        return f"fake-{self.name}:{subject}"

    def subject(self, token: str) -> str:
        """Return the user ID in a result of `token`, and refuse any other string."""
        if self.is_down:
            raise ProviderUnavailable(self.name)
        subject = token.partition(":")[2]
        if not subject or token != self.token(subject):
            raise Refused("bad_token", f"{self.name} has rejected the token; get one from FakeSignIn.token")
        return subject

    def exchange(self, code: str, redirect_uri: str, code_verifier: str = "") -> dict[str, str]:
        """Accept a result of `token` as the code, and return `token` and `access_token`."""
        return {"token": code, "access_token": f"fake-access-{self.subject(code)}"}

    def development_settings(self) -> list[str]:
        """Report that a fake is unfit for a public server."""
        return ["FakeSignIn lets anyone sign in as any user; pass it only to TestWorld(fakes=…)"]
