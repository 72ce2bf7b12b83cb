"""Guests who stay away are deleted, unless they have paid, are banned or are programs."""

from __future__ import annotations

import hmac
import json
from collections.abc import Callable

import pytest

from connserver import Context, HttpRequest, Object, Refused
from connserver.admin.players.moderation import set_penalty
from connserver.admin.players.users import change_roles
from partition.testing import Client, TestWorld
from tests.support.accounts import DAY_S, PASSWORD, ask, open_as, register
from tests.support.operator import operator
from tests.unit.connserver.parts.accounts.game import connect, new_game

pytestmark = pytest.mark.usefixtures("weekly_timer_checks")


def exists(world: TestWorld, client: Client) -> bool:
    return client.oid in world.all("player")


def test_guests_who_do_not_come_back_are_deleted(world: TestWorld) -> None:
    ann, bob, online = register(world, "ann"), open_as(world, "bob"), open_as(world, "online")
    bob.call("game.earn")
    for client in (ann, bob):
        world.drop(client)
    world.advance(20 * DAY_S)
    world.drop(open_as(world, "bob"))
    world.advance(29 * DAY_S)
    assert exists(world, bob)
    world.advance(2 * DAY_S)
    assert set(world.all("player")) == {ann.oid, online.oid}
    assert open_as(world, "bob").call("game.earn")["result"] == 5


KEPT: dict[str, Callable[[TestWorld, Client], object]] = {
    "paid": lambda world, guest: world.http("POST", "/call/game.buy", body={}, user=guest),
    "banned": lambda world, guest: set_penalty(operator(world), guest.user, "ban"),
    "program": lambda world, guest: change_roles(operator(world), guest.user, ["shop"], []),
}


@pytest.mark.parametrize("reason", KEPT)
def test_a_running_expiry_timer_spares_exempt_guests(world: TestWorld, reason: str) -> None:
    guest = open_as(world, "guest")
    guest.call("logout")
    KEPT[reason](world, guest)
    world.advance(365 * DAY_S)
    assert exists(world, guest)


@pytest.mark.parametrize("path", ["/pay", "/forward"])
def test_a_guest_whose_only_payment_is_parked_is_kept(path: str) -> None:
    plugin = new_game()

    def field(name: str) -> Callable[[HttpRequest], str]:
        def read(request: HttpRequest) -> str:
            request.verify_hmac("secret", "X-Signature")
            return request.json()[name]

        return read

    @plugin.http("POST", "/pay", on=field("player"), verify=lambda _: True, key=field("order"))
    def pay(ctx: Context, me: Object, request: HttpRequest) -> None:
        raise Refused("unknown_product")

    @plugin.http("POST", "/forward", verify=lambda _: True, key=field("order"))
    def forward(ctx: Context, request: HttpRequest) -> None:
        ctx.call(ctx.objects.user(request.json()["player"]), credit)

    @plugin.internal
    def credit(ctx: Context, me: Object) -> None:
        raise KeyError("a bug")

    world = TestWorld([plugin])
    guest = open_as(world, "guest")
    guest.call("logout")
    body = json.dumps({"player": guest.user, "order": "1"})
    signature = hmac.new(b"secret", body.encode(), "sha256").hexdigest()
    world.http("POST", path, body=body, headers={"X-Signature": signature})
    world.advance(65 * DAY_S)
    assert len(world.parked) == 1 and exists(world, guest)


def test_a_guest_expires_after_the_ban_or_the_role_has_ended(world: TestWorld) -> None:
    banned, program = open_as(world, "banned"), open_as(world, "program")
    program.call("logout")
    set_penalty(operator(world), banned.user, "ban", for_s=45 * DAY_S)
    change_roles(operator(world), program.user, ["shop"], [])
    world.advance(44 * DAY_S)
    assert len(world.all("player")) == 2
    change_roles(operator(world), program.user, [], ["shop"])
    world.advance(31 * DAY_S)
    assert not world.all("player")


def test_failed_attempts_to_add_credentials_do_not_keep_a_guest(world: TestWorld) -> None:
    ann, guest = register(world, "ann"), open_as(world, "guest")
    connect(world, ann, "1")
    ask(world, guest, "register", name="ann", password=PASSWORD)
    connect(world, guest, "1")
    guest.call("logout")
    world.advance(31 * DAY_S)
    assert not exists(world, guest)


def test_http_calls_are_activity_and_http_guests_expire(world: TestWorld) -> None:
    for _ in range(4):
        assert world.http("POST", "/call/game.earn", body={}, user="script").status == 200
        world.advance(20 * DAY_S)
    assert [player["gold"] for player in world.all("player").values()] == [20]
    world.advance(11 * DAY_S)
    assert not world.all("player") and not world.all("account-record")


def test_frequent_http_reads_write_nothing(world: TestWorld) -> None:
    world.http("POST", "/call/account.show", body={}, user="script")
    world.advance(600)
    steps = len(world.steps)
    world.http("POST", "/call/account.show", body={}, user="script")
    assert len(world.steps) == steps


def test_raising_guest_days_extends_running_timers(world: TestWorld) -> None:
    guest = open_as(world, "guest")
    guest.call("logout")
    world.use([new_game(guest_days=100)])
    world.advance(99 * DAY_S)
    assert exists(world, guest)
    world.advance(2 * DAY_S)
    assert not exists(world, guest)


def test_a_guard_that_fails_once_only_postpones_the_expiry() -> None:
    plugin, failures = new_game(), [RuntimeError()]

    @plugin.guard("expiry")
    def fail_once(ctx: Context, me: Object) -> None:
        if failures:
            raise failures.pop()

    world = TestWorld([plugin])
    guest = open_as(world, "guest")
    guest.call("logout")
    world.advance(31 * DAY_S)
    assert exists(world, guest) and len(world.incidents) == 1
    world.use([plugin])
    world.advance(1)
    assert not exists(world, guest)


def test_a_guest_who_pays_after_a_stop_keeps_no_timer(world: TestWorld) -> None:
    guest = open_as(world, "guest")
    guest.call("logout")
    world.restart(92 * DAY_S)
    world.advance(1)
    KEPT["paid"](world, guest)
    world.advance(31 * DAY_S)
    assert exists(world, guest)
    assert not any(group.store.count("cs.timer") for group in world._cluster.groups)
