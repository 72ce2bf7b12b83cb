"""Tokens as sites and identity providers make them: what is accepted, and what the others are told."""

from __future__ import annotations

import json
import warnings
from pathlib import Path
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from jwt.algorithms import ECAlgorithm, HMACAlgorithm, RSAAlgorithm

from connserver.config import AuthConfig, load_cluster
from connserver.errors import ClientError, ConfigError
from gateway.authentication import Authenticator, authenticator

with warnings.catch_warnings(record=True):  # authlib.jose is deprecated, and many sites use it
    from authlib.jose import JsonWebToken

NOW = 1_800_000_000
SECRET = "0123456789abcdef0123456789abcdef"
RSA, OTHER = (rsa.generate_private_key(65_537, 2048) for _ in range(2))
EC = ec.generate_private_key(ec.SECP256R1())


@pytest.fixture
def file(tmp_path: Path) -> Path:
    file = tmp_path / "secret"
    file.write_text(SECRET)
    return file


def site(file: Path, **settings: Any) -> Authenticator:
    return authenticator(AuthConfig(provider="jwt", secret_file=file, **settings), str)


def signed(claims: dict[str, Any] | None = None, header: dict[str, Any] | None = None) -> str:
    return jwt.encode({"exp": NOW + 60, "sub": "ann", **(claims or {})}, SECRET, "HS256", header)


def refusal(who: Authenticator, token: str) -> str:
    with pytest.raises(ClientError) as caught:
        who.identify({"msg": "login", "token": token}, NOW)
    assert caught.value.error == "unauthorized" and token not in caught.value.reason
    return caught.value.reason


def test_only_header_fields_that_must_be_understood_refuse_a_token(file: Path) -> None:
    header = {"kid": "7", "x-tenant": {"a": 1}, "x5u": 5, "x5c": ["M" * 4_000], "typ": "at+jwt"}
    assert site(file).identify({"token": signed(header=header)}, NOW).user == "ann"
    assert "`crit`" in refusal(site(file), signed(header={"crit": ["b64"], "b64": True}))
    assert "`crit`" in refusal(site(file), signed(header={"crit": []}))


@pytest.mark.parametrize(
    ("claims", "settings", "user", "roles"),
    [
        ({"sub": 4711, "jti": 9, "iat": NOW + 500, "prv": "8f"}, {}, "4711", ()),  # Laravel
        ({"sub": None, "user_id": 12, "token_type": "access"}, {"jwt_user_claim": "user_id"}, "12", ()),
        (
            {"realm_access": {"roles": ["gm", "two words", "gm", 5]}, "aud": ["account", 3]},
            {"jwt_roles_claim": "realm_access.roles", "jwt_audience": "*"},
            "ann",
            ("gm",),
        ),
        ({"https://x.io/r": ["gm"]}, {"jwt_roles_claim": "https://x.io/r"}, "ann", ("gm",)),
        (
            {"cognito:groups": ["eu-1_x", "gm"]},
            {"jwt_roles_claim": "cognito:groups"},
            "ann",
            ("eu-1_x", "gm"),
        ),
        ({"roles": "gm tester,  builder"}, {}, "ann", ("gm", "tester", "builder")),
        ({"roles": {"gm": True, "guest": False}}, {}, "ann", ("gm",)),
        ({"roles": ["guest", "gm", "bot"]}, {}, "ann", ("gm",)),  # their objects would be deleted
        ({"roles": 7}, {}, "ann", ()),
        ({"roles": [f"r{n}" for n in range(40)]}, {}, "ann", tuple(f"r{n}" for n in range(32))),
        ({"sub": "x" * 255}, {}, "x" * 255, ()),
    ],
)
def test_tokens_of_sites_and_providers_are_accepted(
    file: Path, claims: dict[str, Any], settings: dict[str, Any], user: str, roles: tuple[str, ...]
) -> None:
    token = signed({name: value for name, value in claims.items() if name != "sub" or value != 4711})
    if claims.get("sub") == 4711:  # PyJWT refuses to sign a number
        token = JsonWebToken(["HS256"]).encode({"alg": "HS256"}, {"exp": NOW + 60, **claims}, SECRET).decode()
    found = site(file, **settings).identify({"msg": "login", "token": f"Bearer {token}"}, NOW)
    assert (found.user, found.roles) == (user, roles)


def test_own_tokens_make_guests_but_no_bots(file: Path) -> None:
    own = authenticator(AuthConfig(provider="hmac", secret_file=file), str)
    token = signed({"roles": ["guest", "bot"]})
    assert own.identify({"msg": "login", "token": token}, NOW).roles == ("guest",)


@pytest.mark.parametrize(
    ("claims", "reason"),
    [
        ({"exp": NOW - 90}, "it has expired: `exp` was 90 s ago"),
        ({"exp": None}, "it has no `exp`"),
        ({"exp": "soon"}, '`exp` is "soon", expected seconds since 1970'),
        ({"nbf": NOW + 90}, f"`nbf` is {NOW + 90}, which is 90 s from now; compare the clocks"),
        ({"aud": ["shop", "forum"]}, '`aud` is ["shop", "forum"], expected "world"'),
        ({"aud": None}, "it has no `aud`"),
        ({"aud": 3}, '`aud` is 3, expected "world"'),
        ({"iss": "https://id.io"}, '`iss` is "https://id.io", expected "https://id.io/"'),
        ({"sub": None}, "it has no `sub`"),
        ({"sub": "a\nb"}, '`sub` is "a\\nb", and a user name must have 1 to 255 printable characters'),
        ({"sub": "x" * 256}, "and a user name must have 1 to 255 printable characters"),
        ({"sub": ["ann"]}, '`sub` is ["ann"], and'),
    ],
)
def test_a_refusal_names_the_claim(file: Path, claims: dict[str, Any], reason: str) -> None:
    who = site(file, jwt_issuer="https://id.io/", jwt_audience="world")
    given = {"exp": NOW + 60, "sub": "ann", "iss": "https://id.io/", "aud": "world", **claims}
    header = {"alg": "HS256"}
    token = JsonWebToken(["HS256"]).encode(
        header, {name: value for name, value in given.items() if value is not None}, SECRET
    )
    assert reason in refusal(who, token.decode())


def test_a_refusal_names_what_is_wrong_with_the_signature(file: Path) -> None:
    who = site(file)
    assert 'signed with "RS256", and HS256 are accepted' in refusal(who, jwt.encode({}, RSA, "RS256"))
    assert "signature is invalid" in refusal(who, jwt.encode({}, "x" * 32, "HS256"))
    for form in ("opaque", "a.b.c.d.e", "....", ".." + "[" * 9_000):
        assert "not a signed JWT" in refusal(who, form)


def key_set(**keys: rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey) -> str:
    found = []
    for kid, key in keys.items():
        kind = RSAAlgorithm if isinstance(key, rsa.RSAPrivateKey) else ECAlgorithm
        found.append({**kind.to_jwk(key.public_key(), as_dict=True), "kid": kid})
    return json.dumps({"keys": found})


def test_a_file_with_a_set_has_keys_of_several_kinds(tmp_path: Path) -> None:
    file = tmp_path / "keys.json"
    file.write_text(key_set(one=RSA, two=EC))
    who = site(file, jwt_algorithms=("RS256", "ES256"))
    claims = {"sub": "ann", "exp": NOW + 60}
    for key, algorithm, kid in ((RSA, "RS256", "one"), (EC, "ES256", "two"), (EC, "ES256", None)):
        token = jwt.encode(claims, key, algorithm, {"kid": kid} if kid else None)
        assert who.identify({"token": token}, NOW).user == "ann"
    assert "not among the keys" in refusal(who, jwt.encode(claims, RSA, "RS256", {"kid": "two"}))
    assert "RS256 and ES256 are accepted" in refusal(who, signed())
    with pytest.raises(ConfigError, match="none of its keys matches"):
        site(file, jwt_algorithms=("EdDSA",))


@pytest.mark.filterwarnings("ignore:Key size should be")
def test_two_shared_secrets_are_accepted_while_one_replaces_the_other(tmp_path: Path) -> None:
    keys = [HMACAlgorithm.to_jwk(secret, as_dict=True) for secret in (b"n" * 32, SECRET.encode())]
    (tmp_path / "keys.json").write_text(json.dumps({"keys": keys}))
    text = "[auth]\nprovider = 'jwt'\njwks = 'keys.json'\njwt_algorithms = ['HS256']\n"
    (tmp_path / "cluster.toml").write_text(text)
    who = authenticator(load_cluster(tmp_path / "cluster.toml", environ={}).auth, str)
    claims = {"sub": "ann", "exp": NOW + 60}
    for secret in (SECRET, "n" * 32):
        assert who.identify({"token": jwt.encode(claims, secret, "HS256")}, NOW).user == "ann"
    assert "signature is invalid" in refusal(who, jwt.encode(claims, "x" * 32, "HS256"))
    (tmp_path / "keys.json").write_text('{"keys":[{"kty":"oct","k":"c2hvcnQ"}]}')
    with pytest.raises(ConfigError, match="without a usable key"):
        site(tmp_path / "keys.json")


def test_one_public_key_fits_one_of_several_algorithms(tmp_path: Path) -> None:
    file = tmp_path / "public.pem"
    file.write_bytes(EC.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))
    who = site(file, jwt_algorithms=("RS256", "ES256"))
    claims = {"sub": "ann", "exp": NOW + 60}
    assert who.identify({"token": jwt.encode(claims, EC, "ES256")}, NOW).user == "ann"
    assert "not among the keys for RS256" in refusal(who, jwt.encode(claims, RSA, "RS256"))
    with pytest.raises(ConfigError, match="no public key for jwt_algorithms"):
        site(file, jwt_algorithms=("RS256",))


def test_a_changed_file_replaces_the_key_and_a_damaged_one_does_not(tmp_path: Path) -> None:
    file = tmp_path / "keys.json"
    file.write_text(key_set(one=RSA))
    who = site(file, jwt_algorithms=("RS256",))
    claims = {"sub": "ann", "exp": NOW + 60}
    old, new = (jwt.encode(claims, key, "RS256", {"kid": kid}) for key, kid in ((RSA, "one"), (OTHER, "two")))
    file.write_text('{"keys": [')
    who.refresh(NOW)
    assert who.identify({"token": old}, NOW).user == "ann"
    file.write_text(key_set(two=OTHER))
    who.refresh(NOW)
    assert who.identify({"token": new}, NOW).user == "ann"
    assert "not among the keys" in refusal(who, old)


@pytest.mark.posix("it checks permission bits")
def test_a_secret_that_others_can_read_is_reported_until_it_is_fixed(tmp_path: Path, file: Path) -> None:
    file.chmod(0o644)
    who = site(file)
    assert who.problem.endswith(f"run `chmod 600 {file}`")
    file.chmod(0o600)
    who.refresh(NOW)
    assert who.problem == ""
    public = tmp_path / "keys.json"
    public.write_text(key_set(one=RSA))
    assert site(public, jwt_algorithms=("RS256",)).problem == ""


def test_a_star_accepts_any_audience(file: Path) -> None:
    who = site(file, jwt_audience="*")
    for claims in ({}, {"aud": "other"}):
        assert who.identify({"msg": "login", "token": signed(claims)}, NOW).user == "ann"
