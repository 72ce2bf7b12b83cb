"""docs/identity.md: its configurations are valid, and a gateway accepts the token of its Python code."""

from __future__ import annotations

import os
import re
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner

from connserver.cli import group
from connserver.config import load_cluster
from gateway.authentication import authenticator
from tests.support.identity_provider import IdentityProvider

PAGE = (Path(__file__).parents[3] / "docs" / "identity.md").read_text(encoding="utf-8")


def blocks(language: str) -> list[str]:
    return re.findall(rf"^```{language}$\n(.*?)^```$", PAGE, flags=re.MULTILINE | re.DOTALL)


def test_the_configurations_work(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("login.secret").write_text(os.urandom(32).hex() + "\n")
    provider, site = blocks("toml")
    Path("cluster.toml").write_text(provider)
    auth = load_cluster(Path("cluster.toml"), environ={}).auth
    assert auth.jwks.startswith("https://") and auth.jwt_algorithms == ("RS256", "ES256")
    Path("cluster.toml").write_text(site)
    (code,) = blocks("python")
    names: dict[str, Any] = {}
    exec(code, names)
    token = names["token_for"](SimpleNamespace(pk=12))
    who = authenticator(load_cluster(Path("cluster.toml"), environ={}).auth, str)
    found = who.identify({"msg": "login", "token": token}, time.time())
    assert (found.user, found.roles) == ("12", ("player",))


def test_check_says_what_is_wrong_with_the_keys(tmp_path: Path) -> None:
    file = tmp_path / "cluster.toml"

    def check() -> tuple[int, str]:
        done = CliRunner().invoke(group, ["check", str(file)], env={"CS_STATE_DIR": str(tmp_path)})
        return done.exit_code, done.output

    with IdentityProvider() as provider:
        file.write_text(f'[auth]\nprovider = "jwt"\njwks = "{provider.address}"\njwt_audience = "game"\n')
        assert "no errors" in check()[1]
        provider.answer = (200, {}, b"<html>")
        assert "cannot be used: it is not a JWKS but no JSON" in check()[1]
    assert "not checked: " in check()[1] and "no errors" in check()[1]
