"""Sensitive arguments of `ctx.call` reach only the methods that declare them, and are never parked."""

from __future__ import annotations

import pytest

from connserver import Context, Object, Plugin, Reply, Result, sensitive
from partition.testing import Client, TestWorld

plugin = Plugin("game", "1.0")


@plugin.method("game.unlock")
def unlock(ctx: Context, me: Object, user: str, secret: str) -> Reply:
    return ctx.call(ctx.objects.user(user), get_name, then=combine, secret=sensitive(secret))


@plugin.internal
def get_name(ctx: Context, me: Object) -> str:
    return me.named


@plugin.internal
def combine(ctx: Context, me: Object, result: Result, secret: str) -> Reply:
    assert secret != "fail sesame"
    return ctx.background(measure, text=result["result"] + secret)


@plugin.background
def measure(text: str) -> int:
    return len(text)


@plugin.method("game.deposit")
def deposit(ctx: Context, me: Object, user: str, secret: str) -> Reply:
    return ctx.call(ctx.objects.user(user), receive, then=fail, secret=sensitive(secret))


@plugin.internal
def receive(ctx: Context, me: Object, secret: str) -> None:
    ctx.tell(me, "game.received", length=len(secret))


@plugin.internal
def fail(ctx: Context, me: Object, result: Result) -> None:
    raise RuntimeError


@pytest.fixture
def world() -> TestWorld:
    return TestWorld([plugin])


def two_players(world: TestWorld) -> tuple[Client, Client]:
    ann = world.login("ann")
    return ann, world.login("bob", apart_from=ann)


def is_stored(world: TestWorld, text: bytes) -> bool:
    return any(
        text in (image.data or b"") for group in world._cluster.groups for image in group.store.images()
    )


@pytest.mark.parametrize("gateway", [False, True])
def test_a_request_with_a_secret_for_then_is_answered_after_any_crash(
    world: TestWorld, gateway: bool
) -> None:
    ann, bob = two_players(world)
    replies = []
    for step in world.steps_of(
        lambda: replies.append(ann.call("game.unlock", user=bob.user, secret="sesame")), gateway=gateway
    ):
        assert replies[-1]["result"] == len(bob.user) + 6, step
        assert not is_stored(world, b"sesame")
        assert not any(image.kind == "cs.call" for image in world._cluster.groups[ann.group].store.images())
    assert len(replies) > 2


def test_a_failed_then_is_not_parked_with_its_secret(world: TestWorld) -> None:
    ann, bob = two_players(world)
    assert ann.call("game.unlock", user=bob.user, secret="fail sesame")["error"] == "plugin_error"
    assert not is_stored(world, b"sesame")


def test_a_parked_call_lacks_the_secret_of_the_called_method(world: TestWorld) -> None:
    ann, bob = two_players(world)
    assert ann.call("game.deposit", user=bob.user, secret="sesame")["error"] == "plugin_error"
    assert [event["length"] for event in bob.events()] == [6]
    assert world._cluster.groups[ann.group].retries.parked == 1 and not is_stored(world, b"sesame")
