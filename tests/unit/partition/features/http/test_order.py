"""Later webhooks wait behind a parked one of the same route and object."""

from collections.abc import Callable
from itertools import permutations

import pytest

from connserver import Context, HttpRequest, HttpResponse, Object, Plugin, Refused, Reply, Result
from connserver.admin.calls import abandon_job, retry_all_calls, retry_call
from connserver.admin.ledger import assign_payment
from connserver.errors import ClusterError
from connserver.testing import TestWorld
from partition.features.http import webhooks
from tests.support.operator import operator
from tests.unit.partition.features.ledger.shops import Silent

EVENTS = ["paid", "refunded", "disputed"]


class Shop:
    """Each event is noted in its player. `broken` ones fail, and `ignored` ones change nothing."""

    def __init__(self, *, has_steps: bool = False) -> None:
        self.has_steps = has_steps
        self.broken: set[str] = set()
        self.ignored: set[str] = set()
        self.is_bank_up = True
        self.world = TestWorld([self.plugin()], groups=3)
        self.admin = operator(self.world)
        for name in ("ann", "bob"):
            self.world.login(name).call("logout")
        self.backup = self.world.backup()

    def plugin(self) -> Plugin:
        plugin = Plugin("game", "1")

        @plugin.kind("player", user=True)
        class Player(Object):
            events: list[str] = []

        @plugin.background(durable=True, retries=10, backoff_s=0.5)
        def ask_bank(job_id: str) -> None:
            if not self.is_bank_up:
                raise ConnectionError

        @plugin.internal
        def note(ctx: Context, me: Player, result: Result, event: str) -> None:
            if event == "renewed" and "paid" not in me.events:
                raise Refused("unknown_order", retry_after_ms=1000)
            if event in self.broken:
                raise ZeroDivisionError if self.has_steps else Refused("not_yet")
            if event not in self.ignored:
                me.events.append(event)

        def pay(ctx: Context, me: Player, request: HttpRequest) -> Reply | HttpResponse | None:
            event = request.json()["event"]
            if event == "extended" and "paid" not in me.events:
                return HttpResponse(status=503)
            if self.has_steps and event == "paid":
                return ctx.background(ask_bank, then=note, event=event)
            return note(ctx, me, Result(), event)

        for path, scope in (("/pay", "/pay"), ("/v2", "/pay"), ("/other", "/other")):

            def handler(ctx: Context, me: Player, request: HttpRequest) -> Reply | HttpResponse | None:
                return pay(ctx, me, request)

            handler.__name__ = f"on_{path[1:]}"
            plugin.http(
                "POST",
                path,
                key_scope=scope,
                verify=lambda request: True,
                on=lambda request: request.json()["player"],
                key=lambda request: request.json()["id"],
            )(handler)
        return plugin

    def send(self, event: str, player: str = "ann", path: str = "/pay", key: str = "") -> int:
        return self.world.http(
            "POST", path, body={"id": key or event, "event": event, "player": player}
        ).status

    def park_all(self) -> None:
        """Leave the payment parked after its cause is gone, with the other events behind it."""
        self.broken.add("paid")
        assert self.send("paid") >= 400
        assert [self.send(event) for event in EVENTS[1:]] == [503, 503]
        assert self.events() == [] and len(self.world.parked) == 3
        assert sorted(row.waiting for row in self.world.parked) in ([0, 0, 2], [0, 0, 0] * self.has_steps)
        self.broken.clear()

    def pay_with_clock_ahead(self, seconds: float) -> None:
        """Deliver the payment, and then continue with a primary whose clock is right."""
        start = self.world.now
        self.world.advance(seconds)
        assert self.send("paid") == 204
        self.world._cluster.now = start
        for group in range(3):
            self.world.restart(group)

    def row(self, event: str) -> str:
        """Return the ID of a parked event, or of the only parked `then`."""
        rows = [row for row in self.world.parked if f"key='{event}'" in row.arguments]
        (row,) = rows or [row for row in self.world.parked if row.kind == "then"]
        return row.call

    def events(self, player: str = "ann") -> list[str]:
        self.world.advance(1)
        return self.world.fields(f"user:{player}")["events"]

    def assert_delivered(self, events: list[str]) -> None:
        """They have run once and in order, also after resends and a restore."""
        assert self.events() == events and not self.world.parked
        assert {self.send(event) for event in events} == {204}
        self.world.restore(self.backup)
        assert self.events() == events and not self.world.parked


REMEDIES: dict[str, Callable[[Shop], object]] = {
    "resend": lambda shop: shop.send("paid"),
    "retry": lambda shop: retry_call(shop.admin, shop.row("paid")),
    "retry all": lambda shop: retry_all_calls(shop.admin, progress=Silent()),
}


def test_a_refund_waits_although_the_next_primarys_clock_is_behind() -> None:
    shop = Shop()
    start = shop.world.now
    shop.world.advance(0.5)
    shop.broken.add("paid")
    assert shop.send("paid") == 403
    shop.world._cluster.now = start
    shop.world.restart(0)
    assert shop.send("refunded") == 503
    shop.broken.clear()
    shop.send("paid")
    shop.assert_delivered(["paid", "refunded"])


@pytest.mark.parametrize("ahead_s", [7200, 2 * 86_400, 3650 * 86_400])
def test_a_restore_repeats_a_refund_last_although_the_clock_has_gone_back(ahead_s: float) -> None:
    shop = Shop()
    shop.pay_with_clock_ahead(ahead_s)
    assert shop.send("refunded") == 204
    shop.assert_delivered(["paid", "refunded"])


def test_a_long_stop_does_not_expire_a_refund_that_is_dated_after_a_wrong_clock() -> None:
    shop = Shop()
    shop.pay_with_clock_ahead(3650 * 86_400)
    assert shop.send("refunded") == 204
    shop.world.restart(100 * 86_400)
    shop.world.advance(4_000)
    shop.assert_delivered(["paid", "refunded"])


def test_a_wrong_clock_misdates_no_other_partition() -> None:
    """Ann and Dan are in the same group."""
    shop = Shop()
    shop.world.login("dan").call("logout")
    shop.pay_with_clock_ahead(7200)
    shop.send("disputed")
    shop.broken.add("refunded")
    shop.send("refunded", "dan")
    (row,) = shop.world.parked
    assert row.arrived_at == pytest.approx(shop.world.now, abs=60)


@pytest.mark.parametrize("has_steps", [False, True])
@pytest.mark.parametrize("remedy", REMEDIES)
def test_the_success_of_a_payment_releases_those_behind_it(remedy: str, has_steps: bool) -> None:
    shop = Shop(has_steps=has_steps)
    shop.park_all()
    REMEDIES[remedy](shop)
    shop.assert_delivered(EVENTS)


@pytest.mark.parametrize("resends", list(permutations(EVENTS)))
def test_resends_in_any_order_keep_the_first_order(resends: tuple[str, ...]) -> None:
    shop = Shop()
    shop.park_all()
    shop.world.restart(60)
    for event in resends:
        shop.send(event)
    shop.assert_delivered(EVENTS)


def test_a_crash_at_any_step_loses_no_release() -> None:
    shop = Shop()
    shop.park_all()
    for step in shop.world.steps_of(lambda: (shop.send("paid"), shop.world.advance(1))):
        assert shop.events() == EVENTS and not shop.world.parked, step


def test_new_code_retries_no_payment_but_a_parked_then() -> None:
    for has_steps, expected in ((False, []), (True, EVENTS)):
        shop = Shop(has_steps=has_steps)
        shop.park_all()
        shop.world.use([shop.plugin()])
        assert shop.events() == expected


@pytest.mark.parametrize("has_steps", [False, True])
def test_removing_a_payment_releases_those_behind_it(has_steps: bool) -> None:
    shop = Shop(has_steps=has_steps)
    shop.park_all()
    abandon_job(shop.admin, shop.row("refunded"))
    assert shop.events() == []
    for _ in range(1 + has_steps):  # its `then`, and the payment that fails without it
        abandon_job(shop.admin, shop.row("paid"))
    shop.assert_delivered(["disputed"])


def test_assigning_a_payment_releases_those_behind_it() -> None:
    shop = Shop()
    shop.park_all()
    assign_payment(shop.admin, shop.row("paid"), "bob")
    assert (shop.events("bob"), shop.events()) == (["paid"], EVENTS[1:])


def test_an_operator_cannot_retry_out_of_order() -> None:
    shop = Shop()
    shop.park_all()
    with pytest.raises(ClusterError, match="an earlier webhook"):
        retry_call(shop.admin, shop.row("refunded"))
    shop.send("paid")
    shop.assert_delivered(EVENTS)


def test_a_released_request_that_fails_holds_up_the_rest() -> None:
    shop = Shop()
    shop.park_all()
    shop.broken.add("refunded")
    shop.send("paid")
    assert shop.events() == ["paid"] and len(shop.world.parked) == 2
    shop.broken.clear()
    shop.send("refunded")
    shop.assert_delivered(EVENTS)


def test_a_refund_waits_while_the_retry_of_its_payment_runs() -> None:
    shop = Shop(has_steps=True)
    shop.send("paid")
    shop.ignored.add("paid")
    shop.has_steps = False
    shop.world.restore(shop.backup)
    shop.ignored.clear()
    shop.has_steps = True
    shop.is_bank_up = False
    retry_call(shop.admin, shop.row("paid"))
    assert shop.send("refunded") == 503
    shop.is_bank_up = True
    shop.world.advance(10)
    shop.assert_delivered(EVENTS[:2])


def test_only_the_same_route_and_object_wait() -> None:
    shop = Shop()
    shop.park_all()
    assert shop.send("gift", player="bob") == shop.send("gift", path="/other") == 204
    assert shop.send("moved", path="/v2") == 503


def test_a_refund_with_the_key_of_its_parked_payment_waits_for_a_decision() -> None:
    shop = Shop()
    shop.broken.add("paid")
    assert (shop.send("paid"), shop.send("refunded", key="paid")) == (403, 503)
    shop.broken.clear()
    retry_all_calls(shop.admin, progress=Silent())
    assert shop.events() == ["paid"]
    retry_call(shop.admin, shop.row("paid"))
    assert shop.events() == EVENTS[:2]


def test_a_replay_keeps_the_order() -> None:
    shop = Shop()
    for event in EVENTS:
        shop.send(event)
    shop.broken.add("paid")
    shop.world.restore(shop.backup)
    assert shop.events() == [] and shop.send("refunded") == 503
    shop.broken.clear()
    shop.send("paid")
    shop.assert_delivered(EVENTS)


def test_one_command_accepts_the_differences_of_a_whole_queue() -> None:
    shop = Shop()
    for event in EVENTS:
        shop.send(event)
    shop.ignored.update(EVENTS)
    shop.world.restore(shop.backup)
    assert retry_all_calls(shop.admin, allow_harm=True, progress=Silent()).parked == 0


def test_a_queue_outlasts_a_restore() -> None:
    shop = Shop()
    shop.park_all()
    shop.world.restore(shop.backup)
    assert shop.events() == [] and len(shop.world.parked) == 3
    shop.send("paid")
    shop.assert_delivered(EVENTS)


def test_a_delivered_payment_is_repeated_although_an_earlier_one_has_failed_since() -> None:
    shop = Shop(has_steps=True)
    shop.is_bank_up = False

    def overtake() -> None:
        shop.world.advance(0.1)
        assert shop.send("gift") == 204  # nothing is parked yet
        shop.broken.add("paid")
        shop.is_bank_up = True

    shop.world.together(lambda: shop.send("paid"), overtake)
    shop.world.restore(shop.backup)
    assert shop.events() == ["gift"]


def test_a_full_queue_leaves_further_requests_to_their_provider(monkeypatch: pytest.MonkeyPatch) -> None:
    shop = Shop()
    shop.park_all()
    monkeypatch.setattr(webhooks, "QUEUED_REFUSAL_BYTES", 1_000)
    assert shop.send("renewed") == 503 and len(shop.world.parked) == 3
    shop.send("paid")
    assert shop.events() == EVENTS and shop.send("renewed") == 204


@pytest.mark.parametrize("event", ["renewed", "extended"])
def test_an_event_that_has_come_too_early_lets_the_one_that_it_needs_pass(event: str) -> None:
    shop = Shop()
    assert shop.send(event) == 503 and len(shop.world.parked) == 1
    assert [shop.send("paid"), shop.send(event)] == [204, 204]
    shop.assert_delivered(["paid", event])


@pytest.mark.parametrize("step", ["verify", "handler", "then"])
@pytest.mark.parametrize(("retry_after_ms", "status", "header"), [(1_500, 503, "2"), (None, 403, None)])
def test_a_temporary_refusal_invites_a_resend(
    step: str, retry_after_ms: int | None, status: int, header: str | None
) -> None:
    plugin = Plugin("game", "1")

    def passes(current: str) -> bool:
        if current == step:
            raise Refused("not_yet", retry_after_ms=retry_after_ms)
        return True

    @plugin.background
    def ask_bank() -> None: ...

    @plugin.internal
    def note(ctx: Context, me: Object, result: Result) -> None:
        passes("then")

    @plugin.http("POST", "/pay", verify=lambda _: passes("verify"), on=lambda _: "ann", key=lambda _: "1")
    def pay(ctx: Context, me: Object, request: HttpRequest) -> Reply:
        passes("handler")
        return ctx.background(ask_bank, then=note)

    world = TestWorld([plugin])
    world.login("ann")
    answer = world.http("POST", "/pay")
    assert (answer.status, answer.headers.get("retry-after")) == (status, header)
    assert answer.json()["code"] == "not_yet"
