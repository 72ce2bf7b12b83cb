"""What an undo leaves alone: payments, protected and skipped kinds, timers, and erased or sensitive data."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from typing import Annotated, Any
from uuid import UUID

import pytest
from msgspec import Meta
from msgspec.structs import replace

from connserver import Context, Counted, HttpRequest, Object, Plugin, Ref, sensitive, transient
from connserver.admin.history.declarations import Declarations
from connserver.admin.history.records import change_list, object_at
from connserver.admin.objects import call_object, delete_object
from connserver.admin.undo.plan import Options, Plan
from connserver.admin.undo.summary import summarize
from connserver.cli.game_data.undo import describe_result, print_plan
from connserver.errors import ClusterError, StateChanged
from connserver.protocol.ids import parse_oid, to_bigint
from connserver.testing import FakeStore
from partition.archive.purge import HistoryPurge, KindNames
from partition.kernel.timers import Timers
from partition.objects.schema.masking import MASK
from partition.testing import Client, TestWorld
from tests.support.operator import operator
from tests.support.recorded import reading
from tests.support.retired_names import guild_game as retiring_game
from tests.support.undo import Undos, moment, operated
from tests.unit.connserver.parts.purchases.game import Game

pytestmark = pytest.mark.integration

plugin = Plugin("shop", version="1")


@plugin.kind("player")
class Player(Object):
    gold: Counted[int] = 100
    bag: Counted[list[str]] = []
    queue: list[str] = []
    held: str = ""
    ores: Counter[str] = Counter()
    skins: set[str] = set()
    coins: int = 0
    fuel: Counted[Annotated[int, Meta(le=10)]] = 10
    email: str = sensitive("")


@plugin.kind("lock", undo="protect")
class Lock(Object):
    code: str = ""


@plugin.kind("tally", undo="skip")
class Tally(Object):
    visits: int = 0


@plugin.method("shop.earn")
def earn(ctx: Context, me: Player, gold: int = 0, item: str = "") -> None:
    me.gold += gold
    me.bag += [item] if item else []


@plugin.method("shop.lose")
def lose(ctx: Context, me: Player, item: str) -> None:
    me.bag.remove(item)


@plugin.method("shop.hold")
def hold(ctx: Context, me: Player, item: str) -> None:
    me.held = item


@plugin.method("shop.set_email")
def set_email(ctx: Context, me: Player, email: str) -> None:
    me.email = email


@plugin.method("shop.lock")
def lock(ctx: Context, me: Player) -> None:
    me.gold -= 1
    ctx.objects.create(Lock, near=me, code="1234")


@plugin.method("shop.visit")
def visit(ctx: Context, me: Player) -> None:
    me.gold += 1
    ctx.objects.create(Tally, near=me, visits=1)


@plugin.http("POST", "/pay", on="ann", verify=lambda _: True, key=lambda request: request.json()["id"])
def pay(ctx: Context, me: Player, request: HttpRequest) -> None:
    earn(ctx, me, request.json().get("gold", 0), request.json().get("item", ""))


@plugin.method("shop.find")
def find(ctx: Context, me: Player, ore: str = "", skin: str = "", coins: int = 0, fuel: int = 0) -> None:
    me.ores.update([ore] if ore else [])
    me.skins.update([skin] if skin else [])
    me.coins += coins
    me.fuel += fuel


@plugin.method("shop.confirm", payment=True)
def confirm(ctx: Context, me: Player, other: Player) -> None:
    other.held = "crown"
    other.skins.add("red")


@plugin.internal
def correct(ctx: Context, me: Player) -> None:
    me.gold = 2_000


@plugin.method("shop.moderate", roles=["moderator"])
def moderate(ctx: Context, me: Player, other: Ref[Player]) -> None:
    ctx.call(other, correct)


@plugin.method("shop.overrule", roles=["moderator"])
def overrule(ctx: Context, me: Player, other: Player) -> None:
    correct(ctx, other)


@plugin.method("shop.tip")
def tip(ctx: Context, me: Player, other: Player) -> None:
    me.gold -= 5
    other.gold += 5


@plugin.method("shop.grant")
def grant(ctx: Context, me: Player) -> None:
    ctx.each(Player, correct)


@plugin.method("shop.subscribe", payment=True)
def subscribe(ctx: Context, me: Player) -> None:
    ctx.timer("deliver").set(deliver, after_s=100)


@plugin.internal
def deliver(ctx: Context, me: Player) -> None:
    me.gold += 10
    ctx.timer("deliver").set(deliver, after_s=100)


@plugin.method("shop.craft")
def craft(ctx: Context, me: Player, item: str) -> None:
    if not me.queue:
        ctx.timer("craft").set(crafted, after_s=100)
    me.queue.append(item)


@plugin.method("shop.hurry")
def hurry(ctx: Context, me: Player) -> None:
    me.gold -= 50
    ctx.timer("craft").set(crafted, after_s=20)


@plugin.internal
def crafted(ctx: Context, me: Player) -> None:
    me.bag += me.queue
    me.queue = []


@plugin.method("shop.hatch")
def hatch(ctx: Context, me: Player, item: str) -> None:
    ctx.timer("hatch").set(hatched, after_s=100, item=item)


@plugin.internal
def hatched(ctx: Context, me: Player, item: str) -> None:
    me.bag.remove(item)


@dataclass
class Shop:
    dsn: str
    world: TestWorld
    undos: Undos
    ann: Client
    since: datetime

    def act(self, method: str, **arguments: Any) -> UUID:
        """Call a method as ann and return the id of the action."""
        assert not self.ann.call(f"shop.{method}", **arguments).get("error")
        return self._last_action()

    def pay(self, **fields: Any) -> UUID:
        assert self.world.http("POST", "/pay", body={"id": f"p{self.world.now}", **fields}).status < 300
        return self._last_action()

    def _last_action(self) -> UUID:
        self.world.advance(1)
        action: UUID = self.sql("SELECT action FROM history ORDER BY action DESC LIMIT 1").fetchone()[0]
        return action

    def sql(self, statement: str, *arguments: Any) -> Any:
        return self.world._cluster.archive.execute(statement, arguments or None)  # type: ignore[attr-defined]

    def plan(self, *excluded: UUID, **options: Any) -> Plan:
        return self.undos.plan("ann", self.since, Options(frozenset(excluded), **options))

    def undo(self, *excluded: UUID, **options: Any) -> list[str]:
        """Undo ann's actions and return why some of them stay, newest first."""
        plan = self.plan(*excluded, **options)
        if plan.objects:
            self.undos.execute(plan)
        self.world.advance(1)
        return [staying.reason for staying in plan.stays if staying.cause != "excluded"]

    def __getitem__(self, field: str) -> Any:
        return self.world.fields(self.ann)[field]


@pytest.fixture
def shop(postgres: str) -> Iterator[Shop]:
    with operated(postgres, [plugin]) as (world, undos):
        ann = world.login("ann")
        yield Shop(postgres, world, undos, ann, moment(world))


def test_a_plan_begins_with_what_a_payment_protects_and_how_to_undo_it(shop: Shop, capsys: Any) -> None:
    shop.act("earn", gold=2_000)
    purchase = shop.act("earn", gold=-1_000)
    shop.act("hold", item="galleon")
    shop.act("earn", gold=-500)
    payment = shop.pay(gold=100)
    print_plan(shop.plan(purchase))
    kept, undone = capsys.readouterr().out.split("These actions would be undone")
    assert f"add --include-payments --except {payment}" in kept and "can end up richer" in undone
    assert shop.undo(payment, include_payments=True) == []
    assert (shop["gold"], shop["held"]) == (200, "")


def test_a_plan_does_not_blame_a_payment_that_protects_nothing(shop: Shop, capsys: Any) -> None:
    shop.act("earn", gold=2_000)
    purchase = shop.act("earn", gold=-1_000)
    shop.act("earn", gold=-500)
    shop.pay(gold=100)
    print_plan(shop.plan(purchase))
    output = capsys.readouterr().out
    assert "can end up richer" in output and "protect" not in output


@pytest.mark.parametrize("is_marked", [True, False], ids=["marked", "written by an earlier release"])
def test_a_payment_is_kept_unless_it_is_included(shop: Shop, is_marked: bool) -> None:
    shop.act("earn", gold=500)
    payment = shop.pay(gold=700)
    if not is_marked:
        shop.sql(
            "UPDATE history SET action = %s WHERE action = %s", UUID(int=payment.int - (1 << 76)), payment
        )
    with reading(shop.dsn, Declarations.read(operator(shop.world))) as history:
        changes, _ = history.last_payments(parse_oid(shop.ann.oid), 10)
        assert [row.what for row in change_list(changes, False).changes] == ["gold 600 → 1300"]
    assert (shop.undo(), shop["gold"]) == (["is a payment"], 800)
    assert (shop.undo(include_payments=True), shop["gold"]) == ([], 100)


@pytest.mark.parametrize("payer", ["ann", "bob", "cy", "dee"])
@pytest.mark.parametrize("is_planned", [False, True])
def test_a_value_that_a_payment_has_only_confirmed_stays(shop: Shop, payer: str, is_planned: bool) -> None:
    shop.act("hold", item="crown")
    shop.act("find", skin="red")
    shop.act("earn", gold=500)
    plan = shop.plan()
    client = shop.ann if payer == "ann" else shop.world.login(payer)
    assert not client.call("shop.confirm", other=shop.ann.oid).get("error")
    shop.world.advance(1)
    if is_planned:
        with pytest.raises(ClusterError, match="a payment reached"):
            shop.undos.execute(plan)
    assert shop.undo() == [
        f"player ann got a payment later, which may have confirmed {name}; see --include-payments"
        for name in ("skins", "held")
    ]
    assert (shop["gold"], shop["held"], shop["skins"]) == (100, "crown", {"red"})
    assert (shop.undo(include_payments=True), shop["held"]) == ([], "")


CORRECTIONS = {
    "object put": lambda shop: shop.world.put(shop.ann, gold=2_000),
    "object call": lambda shop: call_object(shop.undos.admin, shop.ann.oid, "shop.correct"),
    "ctx.each": lambda shop: shop.world.login("bob").call("shop.grant"),
    "moderator": lambda shop: shop.world.login("mo", roles=["moderator"]).call(
        "shop.moderate", other=shop.ann.oid
    ),
    "moderator who borrows": lambda shop: shop.world.login("mo", roles=["moderator"]).call(
        "shop.overrule", other=shop.ann.oid
    ),
}


@pytest.mark.parametrize("how", CORRECTIONS)
def test_a_correction_by_staff_is_neither_undone_nor_adjusted(shop: Shop, how: str) -> None:
    shop.act("earn", gold=15)
    earlier_plan = shop.plan()
    CORRECTIONS[how](shop)
    shop.world.advance(1)
    with pytest.raises(StateChanged, match="staff changed one of the objects"):
        shop.undos.execute(earlier_plan)
    shop.act("earn", gold=7)
    correction, cheat = shop.plan(counters=frozenset({"gold"})).stays
    action = correction.changes[0].action
    assert correction.reason == "was done by staff"
    assert (
        cheat.reason == f"player ann has its gold from staff now; see --include-staff with --except {action}"
    )
    shop.undo()
    assert shop["gold"] == 2_000
    assert (shop.undo(action, include_staff=True), shop["gold"]) == ([], 1_985)
    shop.undos.execute(shop.undos.plan_action(action))
    assert shop["gold"] == 100


@pytest.mark.parametrize("roles", [[], ["moderator"], ["guest"], ["bot"]], ids=str)
def test_a_role_does_not_protect_ordinary_play(shop: Shop, roles: list[str]) -> None:
    mo = shop.world.login("mo", roles=roles)
    shop.act("earn", gold=15)
    assert mo.call("shop.tip", other=shop.ann.oid)["status"] == 0
    shop.world.advance(1)
    assert shop.undo() == []
    assert shop["gold"] == shop.world.fields(mo)["gold"] == 100


def test_only_declared_and_named_counters_are_merged(shop: Shop, capsys: pytest.CaptureFixture[str]) -> None:
    shop.act("find", ore="tin", skin="red")
    shop.act("find", coins=5)
    later = shop.act("find", ore="tin", skin="blue", coins=1)
    print_plan(shop.plan(later))
    assert "add --counter coins." in capsys.readouterr().out
    assert shop.undo(later, counters=frozenset({"coins"})) == []
    assert (shop["ores"], shop["skins"], shop["coins"]) == ({"tin": 1}, {"blue"}, 1)


def test_an_undo_that_would_violate_a_constraint_is_refused(shop: Shop) -> None:
    shop.act("find", fuel=-5)
    with pytest.raises(ClusterError, match=r"nothing was undone, because .* at most 10"):
        shop.undo(shop.act("find", fuel=3))
    assert shop["fuel"] == 8


def test_a_stores_purchase_is_taken_back_only_by_its_refund(postgres: str) -> None:
    store = FakeStore("google")
    with operated(postgres, [Game().plugin(stores=[store])]) as (world, undos):
        shop = Shop(postgres, world, undos, world.login("ann"), moment(world))
        shop.act("redeem", store="google", receipt=(receipt := store.buy("gems")))
        (reason,) = shop.undo(include_payments=True, include_protected=True)
        assert "refund the purchase" in reason and shop["gems"] == 100
        store.refund(receipt)
        world.advance(601)
        assert shop["gems"] == 0
        shop.act("redeem", store="google", receipt=store.buy("crown", shared=True))
        shop.undo(include_payments=True)
        assert shop["has_crown"]


def test_spent_cheats_are_not_recovered_from_a_later_payment(shop: Shop) -> None:
    """Also when the command is repeated, after it has taken what was left."""
    for _ in range(2):
        shop.act("earn", gold=500)
    shop.act("earn", item="crown")
    spent = shop.act("earn", gold=-550), shop.act("lose", item="crown")
    shop.pay(gold=700, item="crown")
    for _ in range(2):
        assert shop.undo(*spent) == [
            "is a payment",
            "player ann no longer has 'crown' in bag, apart from what was paid for later",
            "player ann has only 50 gold, not 500, apart from what was paid for later",
        ]
        assert (shop["gold"], shop["bag"]) == (750, ["crown"])


@pytest.mark.parametrize("earlier_runs", [2, 600])
def test_deliveries_by_the_timers_of_a_payment_are_kept(
    shop: Shop, earlier_runs: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Timers from before feature level 10 have no mark, and must be traced.
    put = Timers._put
    monkeypatch.setattr(Timers, "_put", lambda timers, timer: put(timers, replace(timer, is_paid=False)))
    shop.act("subscribe")
    shop.world.advance(100 * earlier_runs + 50)
    shop.since = moment(shop.world)
    shop.act("earn", gold=500)
    shop.world.advance(100)
    overtaken = shop.plan()
    shop.world.advance(100)
    with pytest.raises(ClusterError, match="a payment reached one of the objects"):
        shop.undos.execute(overtaken)
    assert (shop.undo(), shop["gold"]) == (["is a payment"] * 2, 120 + 10 * earlier_runs)


def test_a_payment_after_the_plan_stops_the_undo(shop: Shop) -> None:
    shop.act("earn", gold=500)
    plan = shop.plan()
    shop.act("earn", gold=-600)
    shop.pay(gold=700)
    with pytest.raises(ClusterError, match="a payment reached one of the objects"):
        shop.undos.execute(plan)


@pytest.mark.parametrize("is_timer", [False, True])
def test_a_payment_after_the_last_check_stops_the_undo(shop: Shop, is_timer: bool) -> None:
    shop.pay(gold=1)
    shop.act("subscribe")
    shop.act("earn", gold=10)

    def replace_the_gold() -> None:
        shop.act("earn", gold=-111)
        if is_timer:
            shop.world.advance(100)
        else:
            shop.pay(gold=10)
        shop.world.restart(1)

    with pytest.raises(ClusterError, match="nothing was undone, because player ann has received a payment"):
        shop.undos.execute_after(shop.plan(), replace_the_gold)
    assert shop["gold"] == 10


def test_a_payments_stamp_is_deleted_with_its_object(shop: Shop) -> None:
    shop.pay(gold=1)
    stores = [group.store for group in shop.world._cluster.groups]
    assert sum(store.count("cs.paid") for store in stores) == 1
    delete_object(operator(shop.world), shop.ann.oid)
    assert sum(store.count("cs.paid") for store in stores) == 0


def test_a_paid_timer_outlasts_the_history_of_its_payment(shop: Shop) -> None:
    shop.act("subscribe")
    shop.world.advance(250)
    shop.world.restart(1)
    shop.sql("DELETE FROM history")
    shop.since = moment(shop.world)
    shop.act("earn", gold=500)
    shop.world.advance(100)
    assert shop.undo() == ["is a payment"]
    assert shop["gold"] == 130
    with reading(shop.dsn) as history:
        assert history.last_payments(parse_oid(shop.ann.oid), 10) == ([], False)


def test_protected_and_skipped_kinds_are_listed(shop: Shop, capsys: pytest.CaptureFixture[str]) -> None:
    shop.act("lock")
    shop.act("visit")
    plan = shop.plan()
    print_plan(plan)
    assert "--include-protected" in capsys.readouterr().out
    assert [row.kind for row in summarize(plan).skipped] == ["tally"]
    description = describe_result(plan, shop.undos.execute(plan))
    assert description.startswith("partly reversed: 1 action undone, 1 action and 1 change kept")
    assert (shop["gold"], len(shop.world.all("lock"))) == (99, 1)
    shop.undo(include_protected=True)
    assert (shop["gold"], len(shop.world.all("lock")), len(shop.world.all("tally"))) == (100, 0, 1)
    with pytest.raises(ClusterError, match="--except: the history has no action"):
        shop.plan(UUID(int=5))


def test_an_object_and_its_timers_stay_consistent(shop: Shop) -> None:
    shop.act("earn", item="egg")
    shop.act("craft", item="sword")
    later = shop.act("craft", item="shield"), shop.act("hatch", item="egg")
    assert shop.undo(*later) == [
        "player ann has a different queue now",
        "player ann has a different queue now, which may refer to bag",
    ]


def test_a_timer_is_kept_if_a_later_change_relies_on_it(shop: Shop) -> None:
    shop.act("hatch", item="egg")
    assert shop.undo(shop.act("hold", item="egg")) == [
        "player ann has a different held now, which may depend on its timer"
    ]


def test_a_timer_that_was_moved_is_moved_back(shop: Shop) -> None:
    crafting = shop.act("craft", item="sword")
    shop.act("hurry")
    shop.undo(crafting)
    shop.world.advance(50)
    assert (shop["gold"], shop["bag"]) == (100, [])
    shop.world.advance(50)
    assert shop["bag"] == ["sword"]


@pytest.mark.parametrize("method", ["hold", "hatch"])
def test_the_rule_is_applied_again_when_the_undo_runs(shop: Shop, method: str) -> None:
    shop.act("earn", gold=5, item="egg")
    plan = shop.plan()
    shop.act(method, item="egg")
    with pytest.raises(ClusterError, match=r"nothing was undone, because .* may refer to bag"):
        shop.undos.execute(plan)
    assert (shop["gold"], shop["bag"]) == (105, ["egg"])


def test_erased_rows_are_shown_as_erased_and_stay(shop: Shop) -> None:
    shop.act("earn", gold=1)
    hidden_at = moment(shop.world)
    shop.world.advance(1)
    erased = shop.act("earn", gold=20)
    shop.act("earn", gold=300)
    plan, oid = shop.plan(), parse_oid(shop.ann.oid)
    blank = "UPDATE history SET former = NULL, patch = '' WHERE oid = %s AND action = %s"
    shop.sql(blank, to_bigint(oid), erased)
    with pytest.raises(ClusterError, match="data was erased"):
        shop.undos.execute(plan)
    with reading(shop.dsn) as history:
        rows = change_list(*history.last_changes(oid, 3)).changes
        assert [row.what for row in rows] == ["erased", "erased", "gold 121 → 421"]
        with pytest.raises(ClusterError, match="was erased"):
            object_at(history, oid, hidden_at)
    assert (shop.undo(), shop["gold"]) == (["involves data that was erased"] * 2, 121)


def test_an_erased_row_of_a_skipped_kind_does_not_keep_the_action(shop: Shop) -> None:
    """Otherwise one erased name on a leaderboard would protect everyone who has scored on it."""
    shop.act("visit")
    shop.sql("UPDATE history SET former = NULL, patch = '' WHERE kind = 'tally'")
    assert (shop.undo(), shop["gold"]) == ([], 100)


def test_a_deleted_object_returns_under_its_retired_name_until_that_is_undone(postgres: str) -> None:
    with operated(postgres, [retiring_game()]) as (world, undos):
        ann = world.login("ann")
        ann.call("guild.found", title="owls")
        since = moment(world)
        ann.call("guild.disband", guild="guild:owls")
        assert not world.all("guild")
        undo = undos.execute(undos.plan("ann", since))
        assert len(world.all("guild")) == 1
        undos.execute(undos.plan_action(undo))
        assert not world.all("guild")
        assert ann.call("guild.found", title="owls")["code"] == "name_retired"


def test_a_deleted_user_is_never_restored(shop: Shop) -> None:
    delete_object(operator(shop.world), shop.ann.oid)
    assert "deleted a user, which is final" in shop.undo()
    assert not shop.world.all("player")


def test_sensitive_fields_are_restored_but_never_shown(
    shop: Shop, capsys: pytest.CaptureFixture[str]
) -> None:
    first = shop.act("set_email", email="old@example.com")
    shop.act("set_email", email="new@example.com")
    plan, oid = shop.plan(first), parse_oid(shop.ann.oid)
    print_plan(plan)
    with reading(shop.dsn, Declarations.read(operator(shop.world))) as history:
        changes = change_list(*history.last_changes(oid, 9))
        documents = [changes, object_at(history, oid, moment(shop.world)), summarize(plan)]
    assert changes.changes[-1].what == f"email changed {MASK}"
    assert "example.com" not in repr(documents) + capsys.readouterr().out
    shop.undos.execute(plan)
    assert shop["email"] == "old@example.com"


def guild_game() -> Plugin:
    game = Plugin("game", "1")
    game.kind("player")(Member)
    game.kind("guild")(Guild)
    for function in (enrol, dismiss, save):
        game.internal(create=True)(function)
    for function in (join, expel, deposit, leave_for_good):
        game.method(f"game.{function.__name__}")(function)
    game.method("game.buy", payment=True)(buy)
    game.on_payment(thank)
    game.on_delete(expel_deleted)
    return game


class Member(Object):
    gems: Counted[int] = 0


class Guild(Object):
    members: list[str] = []
    bank: Counted[int] = 0


def enrol(ctx: Context, me: Guild, name: str) -> None:
    me.members.append(name)


def dismiss(ctx: Context, me: Guild, name: str) -> None:
    me.members = [member for member in me.members if member != name]


def save(ctx: Context, me: Guild) -> None:
    me.bank += 5000


def join(ctx: Context, me: Member) -> None:
    ctx.call(ctx.objects.named(Guild, "north"), enrol, name=me.named)


def expel(ctx: Context, me: Member, name: str) -> None:
    ctx.call(ctx.objects.named(Guild, "north"), dismiss, name=name)


def deposit(ctx: Context, me: Member) -> None:
    ctx.call(ctx.objects.named(Guild, "north"), save)


def leave_for_good(ctx: Context, me: Member) -> None:
    ctx.erase_user(me)


def expel_deleted(ctx: Context, user: str) -> None:
    ctx.call(ctx.objects.named(Guild, "north"), dismiss, name=user)


def buy(ctx: Context, me: Member) -> None:
    pass


def thank(ctx: Context, me: Member) -> None:
    me.gems += 50


def test_grants_made_by_on_payment_are_kept(postgres: str) -> None:
    with operated(postgres, [guild_game()]) as (world, undos):
        shop = Shop(postgres, world, undos, world.login("ann"), moment(world))
        shop.ann.call("game.buy")
        world.advance(1)
        assert (shop.undo(), shop["gems"]) == (["is a payment"], 50)


@pytest.mark.parametrize("is_expelled", [False, True])
def test_an_erased_guild_member_neither_shields_a_cheat_nor_returns(postgres: str, is_expelled: bool) -> None:
    with operated(postgres, [guild_game()]) as (world, undos):
        guest, erased = world.login("throwaway"), []
        guest.call("game.join")
        world.advance(1)
        shop = Shop(postgres, world, undos, world.login("ann"), moment(world))
        shop.ann.call("game.deposit")
        if is_expelled:
            shop.ann.call("game.expel", name="throwaway")
        world._cluster.groups[guest.group].session_services.erasures.purge = erased.extend
        guest.call("game.leave_for_good")
        world.advance(5)
        HistoryPurge(world._cluster.archive, erased, KindNames.of(world._cluster.plugins)).run()

        assert shop.undo() == ["involves data that was erased"] * is_expelled
        assert list(world.all("guild").values()) == [{"members": [], "bank": 0}]


race = Plugin("race", version="1")


@race.kind("runner")
class Runner(Object):
    laps: int = 0
    speed: int = transient(0)


@race.kind("track")
class Track(Object):
    wind: int = transient(0)


@race.method("race.lap")
def lap(ctx: Context, me: Runner) -> None:
    me.laps += 1
    me.speed += 1


def test_the_plan_names_the_transient_fields_that_it_cannot_restore(postgres: str) -> None:
    with operated(postgres, [race]) as (world, undos):
        ann = world.login("ann")
        since = moment(world)
        ann.call("race.lap")
        plan = undos.plan("ann", since)
        (note,) = [note for note in plan.notes if "transient" in note]
        assert "runner (speed)" in note
        assert undos.plan_action(plan.undone[0][0].action).notes == [note]
