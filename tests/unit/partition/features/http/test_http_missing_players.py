"""A webhook for a player who does not exist raises an alert, but only if it is signed."""

import hmac
import json
from typing import Any

import pytest

from connserver import Context, HttpRequest, Object, Plugin, Reply
from partition.testing import TestWorld

SECRET = "between-us-and-the-provider"
BODY = json.dumps({"player": "ghost", "id": "order-17", "card": "4242-4242"}).encode()
SIGNATURE = hmac.digest(SECRET.encode(), BODY, "sha256").hex()
SIGNED_PATHS = ["/on", "/header", "/handler"]


def signed(request: HttpRequest) -> Any:
    request.verify_hmac(SECRET, "X-Signature")
    return request.json()


def shop() -> Plugin:
    plugin = Plugin("shop", "1")

    keyed = {"verify": lambda sent: bool(signed(sent)), "key": lambda sent: sent.json()["id"]}

    @plugin.http("POST", "/on", on=lambda sent: sent.json()["player"], **keyed)
    def in_on(ctx: Context, me: Object, request: HttpRequest) -> None: ...

    @plugin.http("POST", "/header", on=lambda sent: signed(sent)["player"])
    def without_key(ctx: Context, me: Object, request: HttpRequest) -> None: ...

    @plugin.http("POST", "/handler", **keyed)
    def in_handler(ctx: Context, request: HttpRequest) -> Reply:
        return ctx.call(ctx.objects.user(signed(request)["player"]), credit)

    @plugin.http("POST", "/open", on=lambda sent: sent.json()["player"])
    def unverified(ctx: Context, me: Object, request: HttpRequest) -> None: ...

    @plugin.http("GET", "/lookup", on=lambda sent: signed(sent)["player"])
    def look_up(ctx: Context, me: Object, request: HttpRequest) -> None: ...

    @plugin.internal
    def credit(ctx: Context, me: Object) -> None: ...

    return plugin


def send(world: TestWorld, path: str, signature: str = SIGNATURE, method: str = "POST") -> int:
    headers = {"X-Signature": signature, "Idempotency-Key": "order-17"}
    return world.http(method, path, body=BODY, headers=headers).status


def alerts(world: TestWorld) -> int:
    return sum(group.executor.unresolved for group in world._cluster.groups)


@pytest.mark.parametrize("path", SIGNED_PATHS)
def test_the_alert_has_what_a_refund_needs(path: str) -> None:
    world = TestWorld([shop()])
    assert send(world, path) == 404
    text = str(world.discarded + world.parked)
    assert alerts(world) == 1 and "'order-17'" in text and "ghost" in text
    assert not any(private in text for private in (SECRET, SIGNATURE, "4242-4242"))
    world.login("ghost")
    assert send(world, path) < 300 and not world.incidents


def test_other_requests_raise_no_alert() -> None:
    world = TestWorld([shop()])
    assert {send(world, path, wrong) for path in SIGNED_PATHS for wrong in ("", SIGNATURE[::-1])} == {403}
    assert send(world, "/open") == send(world, "/lookup", method="GET") == 404
    assert not alerts(world) and not world.incidents


def test_a_payment_is_listed_once_and_outlasts_a_reload() -> None:
    world = TestWorld([shop()])
    assert send(world, "/on") == send(world, "/on") == 404
    world.use([shop()])
    assert [(row.user, "'order-17'" in row.arguments) for row in world.parked] == [("ghost", True)]
