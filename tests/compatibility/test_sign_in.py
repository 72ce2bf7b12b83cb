"""Sign-in providers and mail work while some groups run the `Accounts` of release 0.5.0."""

from __future__ import annotations

import sys
from importlib import import_module
from typing import Any
from unittest.mock import patch

import pytest

from connserver import Plugin, parts
from connserver.cluster.feature_levels import FeatureLevel
from connserver.protocol.ids import named_id
from connserver.testing import FakeMailer, FakeSignIn, TestWorld
from tests.compatibility.releases import Release
from tests.support.accounts import PASSWORD, ask, open_as, outcome, register

pytestmark = pytest.mark.parametrize("release", ["0.5.0"], indirect=True)

PACKAGE = "connserver.parts.accounts"


def released_accounts(release: Release) -> Any:
    """Import the release's `Accounts` on today's server, with today's `Mailer`."""
    package = import_module(PACKAGE)
    folder = str(release.folder.joinpath(*PACKAGE.split(".")))
    with patch.dict(sys.modules), patch.dict(vars(package), __path__=[folder]):
        for name in [*sys.modules]:
            if name.startswith(f"{PACKAGE}.") and name != f"{PACKAGE}.mail":
                del sys.modules[name]
        return import_module(f"{PACKAGE}.accounts").Accounts


@pytest.mark.parametrize("upgraded", ["ann", "desktop"])
def test_a_second_platform_during_and_after_an_upgrade(release: Release, upgraded: str) -> None:
    steam, mail = FakeSignIn("steam"), FakeMailer()
    new, old = Plugin("game", "1.0"), Plugin("game", "1.0")
    parts.Accounts(new, "account", providers=[steam], mailer=mail)
    released_accounts(release)(old, "account", providers=[steam], mailer=mail)
    old_table, world = TestWorld([old])._cluster.plugins, TestWorld([new], partitions=16)
    cluster, ticket = world._cluster, {"provider": "steam", "token": steam.token("1")}
    cluster.set_level(FeatureLevel.CLUSTER_TIME)
    ann, first = register(world, "ann"), open_as(world, "desktop")
    new_group = cluster.group_of(named_id("user", (ann if upgraded == "ann" else first).user))
    for number, group in enumerate(cluster.groups):
        if number != new_group:
            group.use(old_table)
    run_background = cluster._run_background

    def run_in_own_release(number: int, *work: Any) -> None:
        with patch.object(cluster, "plugins", cluster.groups[number].plugins):
            run_background(number, *work)

    with patch.object(cluster, "_run_background", run_in_own_release):
        assert outcome(ask(world, first, "connect", **ticket)) == first.user
        assert outcome(ask(world, first, "enter", name="ann", password=PASSWORD)) == ann.user
        assert outcome(ask(world, ann, "connect", **ticket)) == first.user
        if upgraded == "ann":
            assert outcome(ask(world, ann, "connect", **ticket, move=True)) == "upgrading"
        for wait_s in (1000, 0):
            mail.is_down = True
            assert outcome(ask(world, ann, "set_email", email="ann@example.com", password=PASSWORD)) == "ok"
            world.advance(wait_s)
        mail.is_down = False
        for group in cluster.groups:  # a rollback, with a mail waiting
            group.use(old_table)
        world.advance(60)
        assert outcome(ask(world, ann, "confirm_email", token=mail.code("ann@example.com"))) == "ok"
    for group in cluster.groups:
        group.use(cluster.plugins)
    cluster.set_level(FeatureLevel.RETRIES)
    ask(world, first, "enter", name="ann", password=PASSWORD)
    assert outcome(ask(world, ann, "connect", **ticket, move=True)) == ann.user
    assert not world.incidents and not world.parked
