"""What happens to other work while an object is lent."""

import pytest

from connserver import Context, Login, Plugin, Result
from connserver.errors import ClientError
from connserver.limits import STALLED_LOAN_S
from tests.unit.partition.features.transactions import market
from tests.unit.partition.features.transactions.market import (
    SCRIPTS,
    check,
    lent,
    login_in,
    name_in,
    place_in,
    start,
)


def plain(client, script):
    SCRIPTS["plain"] = lambda ctx, me: script(ctx, me) and None
    assert client.call("market.plain")["status"] == 0


def test_a_request_waits_even_if_it_only_reads():
    world, ann, bob = start()
    with lent(world, ann, bob):
        reply = bob.start("market.gold")
    assert reply()["result"] == 9


def test_a_later_request_does_not_overtake_a_transaction():
    for restarts in (False, True):
        world, ann, bob = start()
        with world.hold():
            replies = [ann.start("market.take", other=bob), ann.start("market.gold")]
            if restarts:
                world.restart(0.1)
        assert [reply()["result"] for reply in replies] == [11, 11]


def test_calls_timers_and_hooks_wait_in_order_through_a_restart():
    world, ann, bob = start()
    eve = login_in(world, bob.group, "eve")
    plain(bob, lambda ctx, me: ctx.timer("t").set(market.note, after_s=0.1, text="timer"))
    with lent(world, ann, bob):
        world.advance(STALLED_LOAN_S + 0.1)  # until then, the login itself waits
        world.login(bob.user, ["watched"]).call("logout")
        plain(eve, lambda ctx, me: [ctx.call(bob.oid, market.note, text=text) for text in "ab"])
        world.restart(0)
        world.advance(0.2)
    assert world.fields(bob)["log"] == [f"{text} with 9" for text in ("join", "leave", "a", "b", "timer")]


def test_a_request_cannot_cancel_a_timer_that_has_come_due_during_a_loan():
    world, ann, bob = start()
    plain(bob, lambda ctx, me: ctx.timer("t").set(market.note, after_s=0.1, text="timer"))
    SCRIPTS["plain"] = lambda ctx, me: ctx.timer("t").cancel()
    with lent(world, ann, bob):
        bob.start("market.plain")
        world.advance(0.2)
    assert world.fields(bob)["log"] == ["timer with 9"]


def test_a_then_waits():
    world, ann, bob = start(3)
    eve = login_in(world, 1, "eve")
    slow_callee = world.hold(eve.group)
    slow_callee.__enter__()
    plain(bob, lambda ctx, me: ctx.call(eve.oid, market.note, text="", then=market.noted))
    with lent(world, ann, bob):
        slow_callee.__exit__(None, None, None)
    assert world.fields(bob)["log"] == ["then with 9"]


def test_the_then_of_a_background_function_waits():
    world, ann, bob = start()
    vault = name_in(world, ann.group, "vault")
    with world.hold(ann.group):
        plain(
            bob,
            lambda ctx, me: [
                ctx.background(market.idle, then=market.noted),
                market.deposit(ctx, me, vault),
            ],
        )
    assert world.fields(bob)["log"] == ["then with 9"]


def test_an_http_request_waits():
    world, ann, bob = start()

    def lend():
        with world.hold(ann.group):
            ann.start("market.take", other=bob)
            world.advance(1)

    _, answer = world.together(
        lend, lambda: world.advance(0.5) or world.http("POST", "/call/market.gold", user=bob)
    )
    assert answer.json() == 9


def test_a_login_waits_and_asks_its_service_once():
    gate, asked = Plugin("gate", "1.0"), []

    @gate.background
    def verify():
        asked.append(True)

    @gate.internal
    def verified(ctx: Context, user: str, result: Result):
        if player := ctx.objects.get(ctx.objects.user(user)):
            market.note(ctx, player, "login")
        return Login()

    @gate.login
    def login(ctx: Context, user: str):
        return ctx.background(verify, then=verified)

    world, ann, bob = start(plugins=[market.plugin, gate])

    def lend():
        with world.hold(ann.group):
            with world.hold(bob.group):  # the service answers after the loan has begun
                world.advance(0.2)
                bob.start("market.deposit", vault=name_in(world, ann.group, "vault"))
            world.advance(1)

    asked.clear()
    world.together(lend, lambda: world.advance(0.1) or world.login(bob.user))
    assert (world.fields(bob)["log"], asked) == (["login with 9"], [True])


def test_a_session_goes_on_while_its_transaction_awaits_a_job():
    _, ann, bob = start()
    SCRIPTS["run"] = lambda ctx, me, other: market.move(other, me, 1) or ctx.background(market.unreachable)
    ann.start("market.run", other=bob)
    assert ann.call("market.gold")["result"] == 11


def test_a_periodic_task_runs_after_the_loan():
    world, ann, bob = start()
    vault = bob.call("market.deposit", vault=name_in(world, bob.group, "vault"))["vault"]
    world.advance(1)
    world.put(vault, gold=5)
    with lent(world, ann, vault):
        world.advance(61)
    assert world.fields(vault)["gold"] == 8


def test_a_join_of_a_world_waits_for_the_user_that_it_reads():
    world, ann, bob = start()
    with lent(world, ann, bob):
        reply = bob.start("room.join", room="land")
    assert world.fields(reply()["key"])["hp"] == 8


def test_a_sweep_waits():
    world, bob, ann = start()
    eve = login_in(world, bob.group, "eve")
    with lent(world, ann, bob):
        plain(eve, lambda ctx, me: ctx.each(market.Player, market.note, text="each"))
        world.advance(0.2)
    world.advance(0.2)
    assert world.fields(bob)["log"] == ["each with 9"]


def test_a_guest_is_deleted_after_the_loan():
    world, ann, bob = start()
    guest = login_in(world, bob.group, "guest", ["guest"])
    with lent(world, ann, guest):
        guest.call("logout")
    assert guest.oid not in world.all("player")


def test_an_operator_cannot_overwrite_a_lent_object():
    world, ann, bob = start()
    with lent(world, ann, bob), pytest.raises(ClientError, match="in use by a transaction"):
        world.put(bob, gold=0)


def hero_apart(groups=2):
    world, ann, bob = start(groups)
    hero = bob.world("land")
    place_in(world, hero, bob.group)
    return world, ann, bob, hero


def test_a_lent_avatar_fights_and_walks_and_its_stored_inputs_wait_in_order():
    world, ann, bob, hero = hero_apart()
    with lent(world, ann, hero.me["id"]):
        hero.input("land.bleed")
        hero.input("land.wear", hat="red")
        hero.input("land.wear", hat="")  # no change yet, but it must undo the first
        hero.walk_to(hero.me["x"], 34)
        reply = bob.start("land.gold", room="land")
        world.advance(1)
        assert (hero.me["hp"], hero.me["y"]) == (8, 34)
    assert (world.fields(hero)["hat"], reply()["result"]) == ("", 9)


def test_a_loan_and_its_waiters_follow_an_entity():
    world, ann, bob, hero = hero_apart()
    body = world._stored_id(hero)
    with lent(world, ann, hero.me["id"]):
        hero.input("land.wear", hat="red")
        while body in world._cluster.groups[bob.group].store:
            hero.steer(1, 0)
            world.advance(1.9)
    assert (world.fields(hero)["hat"], world.fields(hero)["gold"]) == ("red", 9)


def test_area_handlers_run_once_after_the_loan():
    world, ann, _, hero = hero_apart()
    with lent(world, ann, hero):
        hero.walk_to(hero.me["x"], 28)
        world.advance(1.5)
    world.advance(1)
    assert world.fields(hero)["hat"] == "in with 9, out"


def test_an_entity_thinks_again_as_soon_as_the_loan_ends():
    world, ann, _, hero = hero_apart()
    coin = world.spawn("coin", at=(hero.me["x"], 33), gold=4, rust_at=world.now + 0.5)
    with lent(world, ann, coin):
        world.advance(1)
    assert world.fields(coin)["gold"] == 1


def test_an_avatar_leaves_after_the_loan():
    world, ann, _, hero = hero_apart()
    with lent(world, ann, avatar := hero.me["id"]):
        hero.leave()
        world.advance(1.5)
    assert (world.fields(avatar)["hat"], world.fields(avatar)["zone"]) == ("left with 9", "")


def test_new_transactions_hold_nothing_while_a_group_is_down():
    world, ann, bob = start()
    eve, vault = login_in(world, bob.group, "eve"), name_in(world, ann.group, "vault")
    with lent(world, ann, bob):
        world.advance(STALLED_LOAN_S + 0.1)
        replies = [
            bob.call("market.gold"),
            eve.call("market.take", other=bob),
            eve.call("market.take", other=ann),
            eve.call("market.deposit", vault=vault),
        ]
        assert [(each["error"], each["code"]) for each in replies] == [
            *[("overloaded", "busy")] * 3,
            ("conflict", "busy"),
        ]
        eve.call("market.deposit", vault=vault, awaited=False)
        assert eve.call("market.gold")["result"] == 10
    assert world.fields(eve)["gold"] == 9


@pytest.mark.slow
def test_a_flood_delays_its_victim_by_a_few_loans():
    world, ann, bob = start()
    world.put(bob, gold=1000)
    vault = name_in(world, ann.group, "vault")
    attackers = [login_in(world, bob.group, f"attacker{number}") for number in range(20)]
    with world.hold():
        for attacker in attackers * 10:
            attacker.call("market.deposit", vault=vault, payer=bob, awaited=False)
        replies = [bob.start("market.gold"), bob.start("market.take", other=ann, amount=0)]
        bystander = login_in(world, bob.group, "eve").start("market.deposit", vault=vault, payer=bob)
    assert [reply()["result"] for reply in replies] == [999, 999]
    assert bystander()["gold"] <= len(attackers) + 2
    assert world.fields(bob)["gold"] == 1000 - 201
    check(world)
