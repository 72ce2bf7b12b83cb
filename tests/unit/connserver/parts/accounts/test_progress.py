"""By default, a guest with progress neither expires nor is left at a sign-in without being asked."""

from collections.abc import Callable, Iterator

import pytest

from connserver import Context, Member, Object, Plugin, Ref, RoomObject, parts, transient
from connserver.cluster.feature_levels import KNOWN, OLDEST
from connserver.testing import Client, FakeSignIn, TestWorld
from tests.support.accounts import DAY_S, PASSWORD, ask, can_open, open_as, outcome, register
from tests.support.assembled import assembled_world
from tests.unit.connserver.parts.accounts.game import ACCEPTED, token
from tests.unit.connserver.parts.accounts.mail_game import NEW, Game
from tests.unit.connserver.parts.shared_plugins import shared_plugin

pytestmark = pytest.mark.usefixtures("weekly_timer_checks")

STEAM = FakeSignIn("steam")


def game() -> Plugin:
    plugin = Plugin("game", "1.0")
    parts.Accounts(plugin, "account")

    @plugin.kind("player")
    class Player(Object):
        gold: int = 0
        seen_at: float = 0.0
        clicks: int = transient(0)

    @plugin.kind("guild")
    class Guild(Object):
        members: list[str] = []

    @plugin.room("match")
    class Match(RoomObject):
        def on_join(self, ctx: Context, member: Member) -> None:
            pass

    @plugin.on_join
    def welcome(ctx: Context, me: Player) -> None:
        me.gold += 10
        ctx.timer("income").set(pay, after_s=3600)

    @plugin.on_leave
    def note_time(ctx: Context, me: Player) -> None:
        me.seen_at = ctx.now

    @plugin.internal
    def pay(ctx: Context, me: Player) -> None:
        me.gold += 1

    @plugin.internal(create=True)
    def enroll(ctx: Context, me: Guild) -> None:
        me.members.append(ctx.user_name)

    @plugin.method("game.gold")
    def gold(ctx: Context, me: Player) -> int:
        return me.gold

    @plugin.method("game.click")
    def click(ctx: Context, me: Player) -> None:
        me.clicks += 1

    @plugin.method("game.found")
    def found(ctx: Context, me: Player) -> None:
        ctx.objects.create(Guild, near=me, members=[me.named])

    @plugin.method("game.enroll")
    def ask_to_enroll(ctx: Context, me: Player) -> None:
        ctx.call(ctx.objects.named(Guild, "north"), enroll)

    @plugin.method("game.give")
    def give(ctx: Context, me: Player, to: Ref[Object]) -> None:
        ctx.call(to, pay)

    @plugin.internal
    def receive_guild(ctx: Context, me: Player) -> None:
        ctx.objects.create(Guild, near=me, members=[me.named])

    @plugin.method("game.bequeath")
    def bequeath(ctx: Context, me: Player, to: Ref[Object]) -> None:
        ctx.call(to, receive_guild)

    @plugin.method("game.lend")
    def lend(ctx: Context, me: Player, to: Player) -> None:
        to.gold += 1

    return plugin


@pytest.fixture
def world() -> Iterator[TestWorld]:
    world = assembled_world([shared_plugin(game)], groups=4)
    yield world
    assert not world.incidents
    world.check()


def is_kept(world: TestWorld, guest: Client) -> bool:
    guest.call("logout")
    world.advance(125 * DAY_S)
    return guest.oid in world.all("player")


PROGRESS: dict[str, Callable[[TestWorld, Client], object]] = {
    "transient field": lambda world, guest: guest.call("game.click"),
    "other object": lambda world, guest: guest.call("game.found"),
    "other partition": lambda world, guest: guest.call("game.enroll"),
    "HTTP": lambda world, guest: world.http("POST", "/call/game.found", body={}, user=guest),
    "room by name": lambda world, guest: guest.join("match:1"),
    "matchmaking": lambda world, guest: guest.join("match"),
    "gift": lambda world, guest: open_as(world, "ann").call("game.give", to=guest.oid),
    "gift of an object": lambda world, guest: open_as(world, "ann").call("game.bequeath", to=guest.oid),
    "operator's gift": lambda world, guest: world.call_object(guest, "game.receive_guild"),
    "transaction": lambda world, guest: open_as(world, "ann").call("game.lend", to=guest.oid),
    "idling": lambda world, guest: world.advance(3601),
    "second visit": lambda world, guest: open_as(world, "guest").call("logout"),
}


@pytest.mark.parametrize("progress", PROGRESS)
def test_a_guest_with_progress_is_asked_and_kept(world: TestWorld, progress: str) -> None:
    register(world, "ann")
    guest = open_as(world, "guest")
    PROGRESS[progress](world, guest)
    assert outcome(ask(world, guest, "enter", name="ann", password=PASSWORD)) == "has_progress"
    assert is_kept(world, guest)


@pytest.mark.parametrize("giver", ["operator", "player"])
def test_a_gift_keeps_an_absent_guest(world: TestWorld, giver: str) -> None:
    guest = open_as(world, "guest")
    guest.call("logout")
    if giver == "operator":
        world.put(guest, gold=500)
    else:
        open_as(world, "ann").call("game.lend", to=guest.oid)
    world.advance(61 * DAY_S)
    assert guest.oid in world.all("player")


def test_a_guest_who_has_stayed_for_a_while_is_kept(world: TestWorld) -> None:
    guest = open_as(world, "guest")
    world.advance(600)
    assert is_kept(world, guest)


def test_a_guest_who_has_only_looked_is_neither_asked_nor_kept(world: TestWorld) -> None:
    ann, guest = register(world, "ann"), open_as(world, "guest")
    assert guest.call("game.gold")["result"] == 10
    ask(world, guest, "export")
    assert outcome(ask(world, guest, "enter", name="ann", password="a wrong one")) == "wrong"
    assert outcome(ask(world, guest, "enter", name="ann", password=PASSWORD)) == ann.user
    assert not is_kept(world, guest)


def test_a_flood_of_logins_leaves_nothing_behind(world: TestWorld) -> None:
    for number in range(10):
        world.drop(open_as(world, f"flood-{number}"))
        assert world.http("POST", "/call/game.gold", body={}, user=f"script-{number}").status == 200
    world.restart(1)
    world.advance(62 * DAY_S)
    assert not world.all("player") and not world.all("account-record")
    for kind in ("cs.newcomer", "cs.timer"):
        assert not any(group.store.count(kind) for group in world._cluster.groups)


def test_a_guest_from_an_upgrade_is_kept_because_another_release_may_have_served_them(
    world: TestWorld,
) -> None:
    world._cluster.set_level(OLDEST)
    ann, guest = register(world, "ann"), open_as(world, "guest")
    assert outcome(ask(world, guest, "enter", name="ann", password=PASSWORD)) == ann.user
    guest.call("logout")
    world.restart(1)
    world._cluster.set_level(KNOWN)
    world.advance(125 * DAY_S)
    assert guest.oid in world.all("player")


@pytest.mark.parametrize("way", ["password", "mail", "ID token", "Steam"])
def test_every_sign_in_checks_the_credential_and_then_asks(way: str) -> None:
    game = Game(providers=[STEAM, ACCEPTED])
    guest = game.guest
    method, secret, refusal, fields = {
        "password": ("enter", "password", "wrong", {"name": "annika", "password": PASSWORD}),
        "mail": ("finish_reset", "token", "bad_code", {"token": game.request(), "password": NEW}),
        "ID token": ("connect", "token", "bad_token", {"token": token("1")}),
        "Steam": ("connect", "token", "bad_token", {"provider": "steam", "token": STEAM.token("1")}),
    }[way]
    if method == "connect":
        game.ask(game.ann, method, **fields)
    guest.call("game.earn")
    assert game.ask(guest, method, **fields | {secret: "7K2QD-M9XWA-04HNB-TR5CE"}) == refusal
    assert game.ask(guest, method, **fields) == "has_progress"
    assert not can_open(game.world, "guest", game.ann.user)
    # No time has passed, and the rate limit must still let the player's answer through.
    assert outcome(guest.call(f"account.{method}", **fields, switch=True)) == game.ann.user
    assert can_open(game.world, "guest", game.ann.user)


def test_only_one_call_gets_past_the_rate_limit(world: TestWorld) -> None:
    guest = open_as(world, "guest")
    replies = [outcome(guest.call("account.enter", name="ann", password=PASSWORD)) for _ in range(3)]
    assert replies == ["wrong", "wrong", "rate_limited"]


def test_a_guesser_who_must_wait_learns_nothing_from_the_question(world: TestWorld) -> None:
    register(world, "ann")
    guest = open_as(world, "guest")
    guest.call("game.found")
    replies = [outcome(ask(world, guest, "enter", name="ann", password="a wrong one")) for _ in range(12)]
    assert replies[-1] == "wait" == outcome(ask(world, guest, "enter", name="ann", password=PASSWORD))
