"""Login providers: what a token proves, and everything that proves nothing."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from joserfc import jwt
from joserfc.jwk import ECKey, OctKey, RSAKey

from connserver.auth.identity import UserIdentity
from connserver.config import AuthConfig, load_cluster
from connserver.errors import ClientError, ConfigError
from gateway.authentication import Authenticator, authenticator

NOW = 1_800_000_000.0
SECRET = b"0123456789abcdef0123456789abcdef"


@pytest.fixture
def secret_file(tmp_path: Path) -> Path:
    file = tmp_path / "secret"
    file.write_bytes(SECRET + b"\n")
    return file


def provider(config: AuthConfig) -> Authenticator:
    return authenticator(config, lambda: "0badcafe")


def token(claims: dict[str, Any], *, key: Any = None, algorithm: str = "HS256") -> str:
    return jwt.encode({"alg": algorithm}, claims, key or OctKey.import_key(SECRET), algorithms=[algorithm])


def refusal(who: Authenticator, **fields: Any) -> ClientError:
    with pytest.raises(ClientError) as caught:
        who.identify({"msg": "login", **fields}, NOW)
    return caught.value


def test_anonymous_login_accepts_a_name_or_creates_a_guest() -> None:
    who = provider(AuthConfig())
    assert who.implicit
    assert who.identify({"msg": "login", "user": "ann"}, NOW) == UserIdentity("ann", proof={"user": "ann"})
    assert who.identify({"msg": "login", "user": 4711}, NOW).user == "4711"
    assert who.identify({"msg": "login"}, NOW) == UserIdentity("guest-0badcafe", ("guest",), proof={})
    assert who.identify({"msg": "login", "user": ""}, NOW).user == "guest-0badcafe"


@pytest.mark.parametrize("config", [AuthConfig(), AuthConfig(provider="plugin")])
def test_a_key_names_its_player(config: AuthConfig) -> None:
    """The name must stay for ever: players are stored under it."""
    who, key = provider(config), "key-" + "A" * 43
    first = who.identify({"msg": "login", "token": key}, NOW)
    assert (first.user, first.roles) == ("player-h6cowakufflgqejqp725gasl", ())
    assert who.identify({"msg": "login", "token": key, "user": "ann"}, NOW).user == "ann"
    assert who.identify({"msg": "login", "token": "key-" + "B" * 43}, NOW).user != first.user


@pytest.mark.parametrize("user", ["x" * 256, "a\nb", " ann", "ann ", "\u2028", 7.5, True, ["ann"], {}])
def test_anonymous_login_refuses_unprintable_names(user: Any) -> None:
    assert refusal(provider(AuthConfig()), user=user).error == "bad_argument"


def test_a_token_can_say_how_its_user_is_shown(secret_file: Path) -> None:
    who = provider(AuthConfig(provider="hmac", secret_file=secret_file))
    shown = {"name": "Ann Ø", "picture": "https://pictures.example/ann.png"}
    claims = {"sub": "4711", "exp": NOW + 60, **shown, "email": "ann@example.com"}
    assert who.identify({"msg": "login", "token": token(claims)}, NOW).claims == shown
    claims |= {"name": "x" * 257, "picture": ["a"]}
    assert who.identify({"msg": "login", "token": token(claims)}, NOW).claims == {}


def test_a_refresh_token_does_not_log_in(secret_file: Path) -> None:
    who = provider(AuthConfig(provider="hmac", secret_file=secret_file))
    claims = {"sub": "ann", "exp": NOW + 60}
    assert "refresh token" in refusal(who, token=token({**claims, "token_type": "refresh"})).reason
    assert (
        who.identify({"msg": "login", "token": token({**claims, "token_type": "access"})}, NOW).user == "ann"
    )


def test_a_valid_token_gives_user_and_roles(secret_file: Path) -> None:
    who = provider(AuthConfig(provider="hmac", secret_file=secret_file))
    assert not who.implicit
    good = token({"sub": "ann", "exp": NOW + 60, "roles": ["gm", "gm", "tester"]})
    assert who.identify({"msg": "login", "token": good}, NOW) == UserIdentity(
        "ann", ("gm", "tester"), NOW + 90
    )
    assert who.identify({"msg": "login", "token": good, "user": "ann"}, NOW).user == "ann"
    assert refusal(who, token=good, user="bob").error == "unauthorized"
    numbered = token({"sub": 4711, "exp": NOW + 60})
    for user in (4711, "4711", 4711.0, None):
        assert who.identify({"msg": "login", "token": numbered, "user": user}, NOW).user == "4711"


@pytest.mark.parametrize(("expires", "until"), [(NOW + 60, NOW + 90), (10**400, 2.0**53 + 29)])
def test_roles_can_end_with_their_token(secret_file: Path, expires: float, until: float) -> None:
    who = provider(AuthConfig(provider="hmac", secret_file=secret_file))
    good = token({"sub": "ann", "exp": expires, "roles": ["gm"]})
    assert who.identify({"msg": "login", "token": good}, NOW) == UserIdentity("ann", ("gm",), until=until)


def test_tokens_of_all_that_read_the_same_file_are_accepted(tmp_path: Path) -> None:
    file = tmp_path / "secret"
    text = SECRET.decode()
    for saved in (text.encode() + b"\n", f"{text}\r\n".encode("utf-8-sig"), f"{text}\r\n".encode("utf-16")):
        file.write_bytes(saved)
        who = provider(AuthConfig(provider="hmac", secret_file=file))
        # the secret as typed, as earlier releases read it, and as programs do that strip nothing
        for key in (SECRET, saved.strip(), saved):
            good = token({"sub": "ann", "exp": NOW + 60}, key=OctKey.import_key(key))
            assert who.identify({"msg": "login", "token": f'"{good}"\r\n'}, NOW).user == "ann"
        assert refusal(who, token=token({"sub": "ann", "exp": NOW + 60}, key=OctKey.import_key(b"x" * 32)))


@pytest.mark.parametrize(
    "claims",
    [
        {"sub": "ann", "exp": NOW - 60},
        {"sub": "ann"},
        {"exp": NOW + 60},
        {"sub": "ann", "exp": NOW + 60, "nbf": NOW + 50},
        {"sub": "ann", "exp": "tomorrow"},
        {"sub": "", "exp": NOW + 60},
        {"sub": "a\nb", "exp": NOW + 60},
    ],
)
def test_a_signed_token_with_wrong_claims_is_refused(secret_file: Path, claims: dict[str, Any]) -> None:
    who = provider(AuthConfig(provider="hmac", secret_file=secret_file))
    assert refusal(who, token=token(claims)).error == "unauthorized"


@pytest.mark.parametrize(
    "forged",
    [
        None,
        "",
        7,
        "a.b.c",
        "....",
        "é.é.é",
        "MQ.MQ.MQ",
        "W10.W10.W10",
        "eyJhbGciOiJub25lIn0.eyJzdWIiOiJhbm4ifQ.",
        token({"sub": "ann", "exp": NOW + 60}, key=OctKey.import_key(b"x" * 32)),
        token({"sub": "ann", "exp": NOW + 60}, algorithm="HS512"),
        token({"sub": "ann", "exp": NOW + 60})[:-3] + "AAA",
    ],
)
def test_forged_tokens_are_refused_and_not_quoted(secret_file: Path, forged: Any) -> None:
    who = provider(AuthConfig(provider="hmac", secret_file=secret_file))
    error = refusal(who, token=forged)
    assert error.error == "unauthorized"
    if forged:
        assert str(forged) not in error.reason


@pytest.mark.parametrize("name", ["hmac", "jwt"])
@pytest.mark.parametrize(
    ("setting", "accepted"),
    [
        ("", [None]),
        ('jwt_audience = "game"', ["game", ["game", "shop"]]),
        ('jwt_audience = "*"', [None, "game", "reset", ["game", "shop"]]),
        ('jwt_audience = ""', [None, "game", "reset", ["game", "shop"]]),
    ],
)
def test_a_token_for_another_application_is_refused(
    secret_file: Path, name: str, setting: str, accepted: list[Any]
) -> None:
    file = secret_file.with_name("cluster.toml")
    file.write_text(f'[auth]\nprovider = "{name}"\nsecret_file = "secret"\n{setting}\n')
    who = provider(load_cluster(file, environ={}).auth)
    for audience in (None, "game", "reset", ["game", "shop"]):
        signed = token({"sub": "ann", "exp": NOW + 60} | ({"aud": audience} if audience else {}))
        if audience in accepted:
            assert who.identify({"msg": "login", "token": signed}, NOW).user == "ann"
        else:
            assert "`aud`" in refusal(who, token=signed).reason


def test_issuer_and_audience_are_required_where_configured(secret_file: Path) -> None:
    who = provider(AuthConfig(provider="jwt", secret_file=secret_file, jwt_issuer="us", jwt_audience="game"))
    right = {"sub": "ann", "exp": NOW + 60, "iss": "us", "aud": ["game", "other"]}
    assert who.identify({"msg": "login", "token": token(right)}, NOW).user == "ann"
    for wrong in ({**right, "iss": "them"}, {**right, "aud": "other"}, {"sub": "ann", "exp": NOW + 60}):
        assert refusal(who, token=token(wrong)).error == "unauthorized"


@pytest.mark.parametrize(
    ("algorithm", "key"), [("RS256", RSAKey.generate_key(2048)), ("ES256", ECKey.generate_key("P-256"))]
)
def test_public_keys_verify_and_never_serve_as_a_shared_secret(
    tmp_path: Path, algorithm: str, key: RSAKey | ECKey
) -> None:
    file = tmp_path / "public.pem"
    file.write_bytes(key.as_pem(private=False))
    config = AuthConfig(provider="jwt", secret_file=file, jwt_algorithms=(algorithm,))
    who = provider(config)
    claims = {"sub": "ann", "exp": NOW + 60}
    good = token(claims, key=key, algorithm=algorithm)
    assert who.identify({"msg": "login", "token": good}, NOW).user == "ann"
    assert refusal(who, token=token(claims)).error == "unauthorized"
    with pytest.raises(ConfigError, match="PEM"):
        provider(AuthConfig(provider="hmac", secret_file=file))


@pytest.mark.parametrize("algorithms", [("HS256", "RS256"), ("none",), ()])
def test_algorithms_of_different_keys_are_refused_at_start(
    secret_file: Path, algorithms: tuple[str, ...]
) -> None:
    with pytest.raises(ConfigError, match="jwt_algorithms"):
        provider(AuthConfig(provider="jwt", secret_file=secret_file, jwt_algorithms=algorithms))


def test_the_error_for_an_unusable_secret_names_the_file_only(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="secret_file"):
        provider(AuthConfig(provider="hmac"))
    with pytest.raises(ConfigError, match="cannot be used"):
        provider(AuthConfig(provider="hmac", secret_file=tmp_path / "absent"))
    short = tmp_path / "short"
    short.write_bytes(b"hunter2")
    with pytest.raises(ConfigError) as caught:
        provider(AuthConfig(provider="hmac", secret_file=short))
    assert "32 bytes" in str(caught.value) and "hunter2" not in str(caught.value)


def test_a_plugin_as_provider_gets_the_credentials_of_the_client() -> None:
    who = provider(AuthConfig(provider="plugin"))
    found = who.identify({"msg": "login", "id": 5, "user": "ann", "token": "t", "world": "w"}, 0.0)
    assert found.user == "ann" and found.roles == ()
    assert found.proof == {"user": "ann", "token": "t", "world": "w"}
    assert not who.implicit
    assert refusal(who, token="t").error == "unauthorized"
    assert refusal(who, user=" ann").error == "unauthorized"


@pytest.mark.parametrize("name", ["hmac", "plugin"])
def test_a_developer_logs_in_with_credentials_or_without(name: Any, secret_file: Path) -> None:
    config = AuthConfig(provider=name, secret_file=secret_file)
    who = authenticator(config, lambda: "0badcafe", is_open=True)
    assert who.identify({"msg": "login", "id": 1, "user": "ann"}, NOW).proof == {"user": "ann"}
    assert who.identify({"msg": "login"}, NOW).user == "guest-0badcafe"
    if name == "plugin":
        assert who.identify({"msg": "login", "user": "ann", "password": "x"}, NOW).proof == {
            "user": "ann",
            "password": "x",
        }
    else:
        assert "not accepted" in refusal(who, user="ann", token="x").reason
        assert refusal(provider(config), user="ann").error == "unauthorized"
