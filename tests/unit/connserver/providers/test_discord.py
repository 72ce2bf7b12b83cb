"""`DiscordSignIn` in a game, over HTTP to a local server."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

import pytest

from connserver import Plugin
from connserver.parts import Accounts
from connserver.providers.discord import DiscordSignIn
from connserver.testing import TestWorld
from tests.support.accounts import ask, open_as, outcome, stored_bytes
from tests.support.providers.discord import CLIENT_ID, CLIENT_SECRET, DiscordServer
from tests.support.providers.server import Fault, Reply

PAGE = "https://play.example.com/"


@pytest.fixture
def discord() -> Iterator[DiscordServer]:
    with DiscordServer() as server:
        yield server


def new_world(discord: DiscordServer, client_id: str = CLIENT_ID) -> TestWorld:
    plugin = Plugin("game", "1.0")
    Accounts(plugin, "account", providers=[DiscordSignIn(client_id, url=discord.url)])
    return TestWorld([plugin], secrets={"DISCORD_SECRET": CLIENT_SECRET})


@pytest.fixture
def world(discord: DiscordServer) -> Iterator[TestWorld]:
    world = new_world(discord)
    yield world
    world.check()


def exchange(world: TestWorld, code: str, **fields: str) -> dict[str, Any]:
    return ask(world, open_as(world, code), "exchange", provider="discord", auth_code=code, **fields)


def connect(world: TestWorld, device: str, token: str) -> str:
    return outcome(ask(world, open_as(world, device), "connect", provider="discord", token=token))


def test_an_activity_and_a_redirect_reach_one_player(world: TestWorld, discord: DiscordServer) -> None:
    activity = exchange(world, discord.authorize("42"))
    assert discord.requests[-1].headers["Authorization"] == f"Bearer {activity['access_token']}"
    page = exchange(world, discord.authorize("42", redirect_uri=PAGE), redirect_uri=PAGE)
    users = {connect(world, "ann", activity["token"]), connect(world, "phone", page["token"])}
    assert users == {open_as(world, "ann").user} and "refresh_token" not in activity
    stored = stored_bytes(world).decode("latin-1") + str(world.logged)
    assert (
        "discord 42" in stored and activity["token"] not in stored and activity["access_token"] not in stored
    )


def test_bad_codes_are_refused(world: TestWorld, discord: DiscordServer) -> None:
    exchange(world, used := discord.authorize("42"))
    wrong = [{"client_id": "7"}, {"scope": "guilds"}, {"redirect_uri": PAGE}]
    for code in (used, "", *(discord.authorize("42", **options) for options in wrong)):
        assert outcome(exchange(world, code)) == "bad_token"


def test_only_fresh_tokens_of_this_game_sign_in(world: TestWorld, discord: DiscordServer) -> None:
    tokens = exchange(world, discord.authorize("42"))
    with patch("connserver.providers.discord.TOKEN_LIFETIME_S", -60):
        expired = exchange(world, discord.authorize("42"))["token"]
    with patch("connserver.providers.discord.TOKEN_LIFETIME_S", 3600):  # as if the clock had been ahead
        postdated = exchange(world, discord.authorize("42"))["token"]
    discord.requests.clear()
    for token in (tokens["access_token"], "1" + tokens["token"], expired, postdated, "", "é.1.é"):
        assert connect(world, "guest", token) == "bad_token"
    assert connect(new_world(discord, "7"), "guest", tokens["token"]) == "bad_token"
    assert not discord.requests


def test_a_code_cannot_be_exchanged_over_http(world: TestWorld, discord: DiscordServer) -> None:
    fields = {"provider": "discord", "auth_code": discord.authorize("42")}
    answer = world.http("POST", "/call/account.exchange", body=fields, user=open_as(world, "ann"))
    assert b"no_key" in answer.body and not discord.requests


@pytest.mark.parametrize("path", ["token", "@me"])
def test_outages_are_retryable(world: TestWorld, discord: DiscordServer, path: str) -> None:
    for fault in (Fault(502), Fault("drop"), Fault(Reply(b"<html>", 403)), Fault(Reply({}))):
        discord.fail_next(fault, path)
        assert outcome(exchange(world, discord.authorize("42"))) == "provider_unavailable"
    assert outcome(exchange(world, discord.authorize("42"))) == "ok"


def test_a_rate_limit_pauses_requests(world: TestWorld, discord: DiscordServer) -> None:
    discord.quota = 0
    assert exchange(world, "a")["retry_after_ms"] == 65_000
    assert outcome(exchange(world, "b")) == "provider_unavailable" and len(discord.requests) == 1


@pytest.mark.parametrize(
    ("headers", "for_others"),
    [
        ({"X-RateLimit-Scope": "user"}, "ok"),
        ({"X-RateLimit-Scope": "global"}, "provider_unavailable"),
        ({"X-RateLimit-Scope": "user", "X-RateLimit-Global": "true"}, "provider_unavailable"),
        ({}, "provider_unavailable"),
    ],
)
def test_only_a_users_own_limit_spares_the_others(
    world: TestWorld, discord: DiscordServer, headers: dict[str, str], for_others: str
) -> None:
    discord.fail_next(Fault(Reply({}, 429, {"Retry-After": "65", **headers})), "@me")
    assert exchange(world, discord.authorize("1"))["retry_after_ms"] == 65_000
    assert outcome(exchange(world, discord.authorize("2"))) == for_others


@pytest.mark.parametrize("uri", ["http://127.0.0.1/callback", f"discord-{CLIENT_ID}:/authorize/callback"])
def test_the_social_sdk_signs_in_with_pkce(world: TestWorld, discord: DiscordServer, uri: str) -> None:
    fields = {"redirect_uri": uri, "code_verifier": "v-._~" * 25}
    code = discord.authorize("42", scope="openid sdk.social_layer_presence identify", **fields)
    for wrong in ("", "w" * 43):
        assert outcome(exchange(world, code, redirect_uri=uri, code_verifier=wrong)) == "bad_token"
    assert connect(world, "ann", exchange(world, code, **fields)["token"]) == open_as(world, "ann").user
    assert b"v-._~" not in stored_bytes(world)


def test_a_switch_needs_no_second_code(world: TestWorld, discord: DiscordServer) -> None:
    ann = connect(world, "ann", exchange(world, discord.authorize("42"))["token"])
    token, guest = exchange(world, discord.authorize("42"))["token"], open_as(world, "guest")
    assert connect(world, "guest", token) == "has_progress"
    assert outcome(ask(world, guest, "connect", provider="discord", token=token, switch=True)) == ann


def test_a_pasted_id_and_secret_work(discord: DiscordServer) -> None:
    world = new_world(discord, f" {CLIENT_ID}\n")
    world.secrets["DISCORD_SECRET"] = f' "{CLIENT_SECRET}"\r\n'
    token = exchange(world, discord.authorize("42"))["token"]
    assert connect(world, "ann", token) == open_as(world, "ann").user


@pytest.mark.parametrize(
    "reply",
    [
        Reply(b"Unauthorized", 401),
        Reply({"error": "invalid_client"}, 400),
        Reply({"client_id": ["Value is not snowflake."]}, 400),
        Reply({"code": 50035, "errors": {"client_id": {}}}, 400),
        Reply({"code": 10002, "message": "Unknown Application"}, 404),
    ],
)
def test_an_incident_names_a_bad_client_id(world: TestWorld, discord: DiscordServer, reply: Reply) -> None:
    discord.fail_next(Fault(reply))
    assert outcome(exchange(world, "a")) == "plugin_error"
    assert "check `client_id`" in world.incidents.popitem()[1]


@pytest.mark.parametrize("secrets", [{}, {"DISCORD_SECRET": "outdated-value"}])
def test_an_incident_names_a_bad_secret(world: TestWorld, secrets: dict[str, str]) -> None:
    world.secrets.clear()
    world.secrets.update(secrets)
    reply = exchange(world, "a")
    assert outcome(reply) == "plugin_error"
    _, incident = world.incidents.popitem()
    assert "secret set DISCORD_SECRET" in incident and "outdated-value" not in incident


@pytest.mark.slow
def test_a_crash_while_linking_needs_no_second_code(world: TestWorld, discord: DiscordServer) -> None:
    token, ann, replies = exchange(world, discord.authorize("42"))["token"], open_as(world, "ann"), []
    for step in world.steps_of(
        lambda: replies.append(ann.call("account.connect", provider="discord", token=token))
    ):
        assert outcome(replies[-1]) == ann.user, step
    assert len(discord.requests) == 2


@pytest.mark.parametrize("status", [400, 429])
def test_too_many_tokens_delay_only_their_user(world: TestWorld, discord: DiscordServer, status: int) -> None:
    discord.fail_next(Fault(Reply({"error_description": "requesting too many tokens"}, status)))
    replies = [
        world.guest(user).call("account.exchange", provider="discord", auth_code=discord.authorize(user))
        for user in "12"
    ]
    assert [reply.get("code") for reply in replies] == ["provider_unavailable", None]
