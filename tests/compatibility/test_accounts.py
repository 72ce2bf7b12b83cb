"""Accounts stored by a release keep working, during an upgrade and after a rollback."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from connserver.auth.player_keys import player_of
from connserver.cluster.feature_levels import OLDEST
from tests.compatibility.releases import Release, output_of, run_python
from tests.support.accounts import DAY_S, PASSWORD, key
from tests.support.identity_provider import IdentityProvider

pytestmark = pytest.mark.parametrize("release", ["0.3.0"], indirect=True)

NEW = "battery staple"
ANN, BOB = player_of(key("ann")), player_of(key("bob"))


@pytest.fixture
def provider() -> Iterator[IdentityProvider]:
    with IdentityProvider() as started:
        yield started


def test_accounts_survive_an_upgrade_a_rollback_and_the_finished_upgrade(
    release: Release, provider: IdentityProvider, tmp_path: Path
) -> None:
    def play(environment: dict[str, str] | None, *steps: tuple[str, str, str, dict[str, Any]]) -> Any:
        program = Path(__file__).with_name("account_world.py")
        arguments = ("-P", program, tmp_path / "world", provider.address)
        return json.loads(output_of(run_python(*arguments, environment=environment, stdin=json.dumps(steps))))

    token = {"token": provider.token(iss="issuer", aud="web")}
    assert play(
        release.environment,
        ("ann", "", "register", {"name": "Ann", "password": "password"}),  # too common for today's code
        ("ann", "", "connect", token),
        ("guest", "", "show", {}),
    ) == ["ok", ANN, "ok"]
    assert play(
        None,
        ("", "", "level", {"level": OLDEST}),
        ("phone", "", "enter", {"name": "ann", "password": "password"}),
        ("bob", "", "register", {"name": "bob", "password": PASSWORD}),
        ("bob", "", "change", {"old": PASSWORD, "new": NEW}),
    ) == [ANN, "ok", "ok"]
    assert play(
        Release.last().environment,
        ("tablet", "", "enter", {"name": "ann", "password": "password"}),
        ("tablet", "", "enter", {"name": "bob", "password": NEW}),
    ) == [ANN, BOB]
    assert play(
        None,
        ("phone", ANN, "show", {}),
        ("console", "", "connect", token),
        ("console", "", "enter", {"name": "ann", "password": "password", "switch": True}),
        ("laptop", "", "enter", {"name": "ann", "password": "password"}),
        ("laptop", "", "enter", {"name": "bob", "password": NEW, "switch": True}),
        ("", "", "wait", {"seconds": 31 * DAY_S}),
    ) == ["ok", ANN, ANN, ANN, BOB, 2]
    assert (tmp_path / "world").read_bytes().count(b"$argon2id$v=19$m=19456,t=2,p=1$") == 2
