"""The manual's example of Sign in with Apple, against a local server."""

from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from connserver.testing import TestWorld
from tests.support.accounts import ask, outcome, stored_bytes
from tests.support.docs import python_blocks
from tests.support.providers.server import Fault, ProviderServer, Reply


def test_a_player_revokes_the_tokens_and_deletes_the_account() -> None:
    game: dict[str, Any] = {}
    exec("\n".join(python_blocks("reference/sign-in.md")), game)
    key = ec.generate_private_key(ec.SECP256R1())
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
    world = TestWorld([game["plugin"]], secrets={"APPLE_SIGN_IN_KEY": pem})
    ann = world.guest("phone")
    with ProviderServer() as apple:
        game["APPLE"] = apple.url
        apple.fail_next(Fault(Reply({"error": "invalid_grant"}, 400)), "token")
        assert outcome(ann.call("apple.revoke", auth_code="used")) == "bad_token"
        world.advance(10)
        apple.fail_next(Fault(Reply({"refresh_token": "apple-refresh"})), "token")
        apple.fail_next(Fault(Reply()), "revoke")
        assert outcome(ann.call("apple.revoke", auth_code="apple-code")) == "ok"
    _, exchange, revocation = apple.requests
    assert (exchange.path, exchange.form["code"]) == ("/auth/token", "apple-code")
    assert (revocation.path, revocation.form["token"]) == ("/auth/revoke", "apple-refresh")
    claims = jwt.decode(revocation.form["client_secret"], key.public_key(), ["ES256"], audience=apple.url)
    assert claims["sub"] == revocation.form["client_id"] and b"apple-" not in stored_bytes(world)
    assert outcome(ask(world, ann, "delete", confirm=True)) == "ok"
    world.check()
