"""`ctx.objects.search` returns a whole page or an error, whatever happens to the groups meanwhile."""

import json
from base64 import urlsafe_b64decode
from dataclasses import dataclass, make_dataclass
from decimal import Decimal
from enum import Enum
from typing import Any

import pytest
from msgspec.structs import replace

from connserver import (
    Context,
    HttpRequest,
    Object,
    Page,
    Plugin,
    Reply,
    Result,
    RoomObject,
    sensitive,
    transient,
)
from connserver.errors import PluginLoadError
from connserver.limits import SEARCH_TIMEOUT_S, SEARCHES_PER_USER
from partition.features.host import NO_HOST
from partition.features.search import responder
from partition.loading.assembly import assemble
from partition.messages.search_operations import SearchPartitions
from partition.objects.memory import MemoryLimit
from partition.testing import TestWorld
from partition.versions.compatibility.declarations import declarations_of
from partition.versions.compatibility.scan import Scan
from tests.support.docs import python_blocks


class Rarity(Enum):
    COMMON = "common"
    RARE = "rare"


@dataclass
class Card:
    title: str = ""
    rarity: Rarity = Rarity.COMMON


@dataclass
class Offer:
    price: int
    card: Card | None


def game(migrate=None, search=("price", "card.title", "card.rarity")):
    plugin = Plugin("game", "1")

    @plugin.kind("player", user=True, search=["named"])
    class Player(Object):
        seen: str = ""

        def label(self, ctx):
            return f"{self.named} for {ctx.user_name}"

    @plugin.kind("lot", search=search, schema=2 if migrate else 1)
    class Lot(Object):
        price: int = 0
        card: Card | None = None
        note: str = ""

        def cost(self, ctx):
            return self.price

        def offer(self, ctx):
            return Offer(self.price, self.card)

        def long(self, ctx):
            return [self.price, "x" * 30_000]

        def change(self, ctx):
            self.price += 1

        def send(self, ctx):
            ctx.tell(ctx.user, "seen")

    if migrate:
        plugin.migrate(Lot, to=2)(migrate)

    @plugin.room("table", search=["named"], kept_s=0)
    class Table(RoomObject):
        def players(self, ctx: Context):
            return self.named

    @plugin.method("lots.find")
    def find(ctx: Context, me: Player, show: str = "cost", **options: Any) -> Reply[Page[int]]:
        return ctx.objects.search(Lot, show=getattr(Lot, show, len), **{"order_by": "price"} | options)

    @plugin.method("players.find")
    def find_players(ctx: Context, me: Player, text: str):
        return ctx.objects.search(Player, where={"named starts": text}, order_by="named", show=Player.label)

    @plugin.method("tables.find")
    def find_tables(ctx: Context, me: Player):
        return ctx.objects.search(Table, order_by="named", show=Table.players)

    @plugin.method("lots.note")
    def note(ctx: Context, me: Player):
        where = {"card.rarity": Rarity.RARE}
        return ctx.objects.search(Lot, where=where, order_by="price", show=Lot.offer, then=noted, mark="!")

    @plugin.internal
    def noted(ctx: Context, me: Player, result: Result[Page[Offer]], mark: str):
        me.seen += result.value.items[0].card.rarity.name + mark

    @plugin.http("GET", "/lots")
    def over_http(ctx: Context, me: Player, request: HttpRequest):
        return ctx.objects.search(Lot, order_by="price", show=Lot.cost)

    return plugin


PRICES = list(range(12))


@pytest.fixture
def world():
    world = TestWorld([game()], 3)
    for price in PRICES:
        card = {"title": f"Secret {price}", "rarity": "rare" if price % 2 else "common"} if price else None
        world.create("lot", near=price * 25_013 % 65_536 << 48, price=price, card=card)
    return world


@pytest.fixture
def ann(world):
    return world.login("ann")


def pages(client, **options):
    found = [client.call("lots.find", **options)]
    while found[-1]["next"]:
        found.append(client.call("lots.find", after=found[-1]["next"], **options))
    return [page["items"] for page in found]


def test_pages_merge_all_groups_and_the_last_has_no_cursor(world, ann):
    assert pages(ann, limit=6) == [PRICES[:6], PRICES[6:]]
    assert pages(ann, limit=2, order_by="-price", where={"card.title starts": "sECRET 1"}) == [[11, 10], [1]]
    assert pages(ann, where={"card.title": None}) == [[0]]
    assert pages(ann, where={"price >": 11}) == [[]]
    world.check()


def test_one_group_with_all_matches_says_that_there_are_more(world, ann):
    for price in (20, 21):
        world.create("lot", price=price)
    assert pages(ann, limit=1, where={"price >=": 20}) == [[20], [21]]


def market(partition_of_price):
    """Return 160 lots in eight groups, and a client."""
    world = TestWorld([game()], groups=8)
    for price in range(160):
        world.create("lot", near=partition_of_price(price) % 65_536 << 48, price=price)
    return world, world.login("ann")


def shows_for_a_page(world, client):
    before = sum(group.dispatcher.runs for group in world._cluster.groups)
    assert client.call("lots.find")["items"] == list(range(20))
    return sum(group.dispatcher.runs for group in world._cluster.groups) - before - 1


def test_groups_show_only_their_share():
    world, ann = market(lambda price: price * 8_192)
    assert shows_for_a_page(world, ann) == 8 * 7


@pytest.mark.parametrize("run", [7, 8, 19, 21, 160])
def test_pages_are_whole_if_runs_of_prices_are_in_one_group(run):
    _, ann = market(lambda price: price // run * 8_192)
    expected = [list(range(first, first + 20)) for first in range(0, 160, 20)]
    assert pages(ann) == expected
    assert pages(ann, order_by="-price") == [page[::-1] for page in reversed(expected)]


def test_only_a_cheap_scan_is_repeated(monkeypatch):
    world, ann = market(lambda price: 0)
    assert shows_for_a_page(world, ann) == 7 + 20
    monkeypatch.setattr(responder, "CHEAP_SCAN_BATCHES", -1)
    assert shows_for_a_page(world, ann) == 20


def test_large_items_shorten_a_page_without_gaps(ann):
    found = pages(ann, show="long")
    assert [price for page in found for price, _ in page] == PRICES and len(found) == 4


def test_users_and_rooms_are_found_by_name_and_over_http(world, ann):
    world.login("Straße")
    assert ann.call("players.find", text="STRASS")["items"] == ["Straße for ann"]
    ann.join("table:one")
    assert ann.call("tables.find")["items"] == ["table:one"]
    ann.call("room.leave", room="table:one")
    world.advance(2)
    assert ann.call("tables.find")["items"] == []
    assert json.loads(world.http("GET", "/lots", user="ann").body) == {"items": PRICES, "next": None}


def test_a_cursor_reveals_nothing_and_works_in_every_group_but_no_other_order(world, ann):
    cursor = ann.call("lots.find", order_by="card.title", limit=1)["next"]
    assert b"ecret" not in urlsafe_b64decode(cursor + "==")
    world.restart(1)
    other = next(client for client in map(world.login, "bcdefg") if client.group != ann.group)
    assert other.call("lots.find", order_by="card.title", limit=1, after=cursor)["items"] == [10]
    for after in (cursor, cursor[1:], "é", "=", 5, "a" * 9_999):
        assert ann.call("lots.find", after=after)["code"] == "bad_cursor"
    world.check()


def test_then_gets_a_typed_page_once_whichever_step_crashes(world, ann):
    steps = 0
    for _ in world.steps_of(lambda: ann.call("lots.note")):
        assert world.fields(ann)["seen"] == "RARE!"
        steps += 1
    assert steps >= 2


def test_other_groups_commit_nothing_but_prove_that_they_are_primary(world, ann, monkeypatch):
    pages(ann)
    before, commit, proofs = len(world.steps), world._cluster._commit, set()

    def watch(number, turn):
        proofs.update([number] if turn.needs_barrier else [])
        commit(number, turn)

    monkeypatch.setattr(world._cluster, "_commit", watch)
    pages(ann)
    assert {step.group for step in world.steps[before:]} == {ann.group} and proofs == {0, 1, 2}


@pytest.mark.parametrize("group", range(3))
@pytest.mark.parametrize("event", ["crash", "split"])
def test_a_search_in_flight_survives(world, ann, group, event):
    pages(ann)
    with world.hold():
        reply = ann.start("lots.find")
        world._cluster.split(group) if event == "split" else world._cluster._crash(group, [])
    world.advance(1)
    assert reply()["items"] == PRICES and pages(ann) == [PRICES]
    world.check()


def test_a_silent_group_fails_the_search_and_a_flood_is_refused(world, ann):
    pages(ann)
    with world.hold((ann.group + 1) % 3):
        replies = [ann.start("lots.find") for _ in range(SEARCHES_PER_USER)]
        assert "too many" in ann.call("lots.find")["reason"]
        world.advance(SEARCH_TIMEOUT_S + 1)
        assert {reply()["code"] for reply in replies} == {"search_unavailable"}
    assert not any(
        group.store.count("cs.search") + group.store.count("cs.call") for group in world._cluster.groups
    )


def in_cents(fields):
    return {**fields, "price": fields["price"] * 100}


@pytest.mark.filterwarnings("ignore:A rollback will be refused")
def test_objects_are_found_by_their_migrated_values(world, ann):
    cursor = ann.call("lots.find", limit=1)["next"]
    world.use([game(in_cents)])
    assert pages(ann, where={"price >": 950}) == [[1000, 1100]]
    assert ann.call("lots.find", after=cursor)["code"] == "bad_cursor"


@pytest.mark.parametrize("offset", [0, 1], ids=["own group", "other group"])
def test_versions_mix_unless_a_migration_changes_the_searched_values(world, ann, offset):
    group = world._cluster.groups[(ann.group + offset) % 3]
    group.use(assemble([game(lambda fields: {**fields, "note": "new"})]))
    assert pages(ann) == [PRICES]
    group.use(assemble([game(in_cents)]))
    assert "different versions" in ann.call("lots.find")["reason"]


def test_a_group_without_the_index_is_not_taken_as_empty(world, ann):
    world._cluster.groups[(ann.group + 1) % 3].use(assemble([game(search=[])]))
    assert ann.call("lots.find")["code"] == "search_unavailable"


def test_a_renamed_enum_member_ends_the_cursors_of_its_order(world, ann, monkeypatch):
    cursors = {
        name: ann.call("lots.find", order_by=name, limit=1)["next"] for name in ("price", "card.rarity")
    }
    renamed = Enum("Rarity", {"COMMON": "common", "A": "a"})
    monkeypatch.setitem(globals(), "Card", make_dataclass("Card", [("title", str), ("rarity", renamed)]))
    (plugin := game()).migrate(renamed, renamed={"rare": "A"})
    for group in world._cluster.groups:
        group.use(assemble([plugin]))
    codes = [ann.call("lots.find", order_by=name, after=after).get("code") for name, after in cursors.items()]
    assert codes == [None, "bad_cursor"] and pages(ann, where={"card.rarity": "a"}) == [PRICES[1::2]]


def test_a_canary_with_a_migration_is_warned_of():
    def warnings(plugin):
        scan = Scan(declarations_of(assemble([game()])), assemble([plugin]), {}, "game")
        return ["searches for a lot" in each.text for each in scan.result().canary_findings]

    assert warnings(game(in_cents)) == [True] and not warnings(game())


def test_an_index_that_does_not_fit_fails_only_searches(world, ann):
    other = world._cluster.groups[(ann.group + 1) % 3]
    other.use(assemble([game(search=["price"])]))
    other.dispatcher.memory = MemoryLimit(1 << 28, lambda: 1 << 28, "the worker")
    assert ann.call("lots.find")["code"] == "memory_limit"
    other.dispatcher.memory = None
    assert pages(ann) == [PRICES]


def test_a_cheap_search_overtakes_expensive_ones(world, ann, monkeypatch):
    pages(ann)
    responder = world._cluster.groups[ann.group].searches.responder
    monkeypatch.setattr(responder._core, "host", replace(NO_HOST, stopwatch=lambda: sum(costs)))
    monkeypatch.setattr(responder, "_answer", lambda question: map(costs.append, [question.origin] * 3))
    costs, (first, last) = [], responder._core.router.groups.partitions(ann.group)
    for cost in (20, 1):
        responder._on_question(SearchPartitions(cost, None, None, first, last))
    world.advance(0.1)
    assert costs == [20, 1, 1, 1, 20, 20]


def test_an_unreadable_object_is_left_out(world, ann):
    world.overwrite(world.create("lot"), "lot", 1, {"price": 3, "note": 5})
    assert pages(ann, limit=6) == [PRICES[:6], PRICES[6:]]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"show": "change"}, "must not change or send"),
        ({"show": "send"}, "must not change or send"),
        ({"show": "other"}, "`show` must be a method of Lot"),
        ({"order_by": "note"}, "cannot be searched by 'note'"),
        ({"where": {"card.name": 1}}, "its members: title, rarity"),
        ({"where": {"price": [1, 2]}}, "needs a single value"),
        ({"where": {"card.title starts": None}}, "needs a string"),
        ({"count": 5}, "unknown argument `count`"),
    ],
)
def test_mistakes_are_explained(world, ann, options, message):
    assert message in world.incidents[ann.call("lots.find", **options)["incident"]]
    assert pages(ann) == [PRICES]


@pytest.mark.parametrize(
    "options", [{"limit": 0}, {"limit": 101}, {"where": {"card.title starts": "é" * 65}}]
)
def test_a_client_s_excess_is_no_incident(world, ann, options):
    assert ann.call("lots.find", **options)["error"] == "bad_argument" and not world.incidents


@pytest.mark.parametrize("path", ["card", "card.level", "tags", "email", "speed", "price", "tags.first", "x"])
def test_only_single_stored_values_can_be_searched(path):
    plugin = Plugin("game", "1")

    @plugin.kind("lot", search=[path])
    class Lot(Object):
        card: Card
        tags: list[Card]
        price: Decimal
        email: str = sensitive("")
        speed: int = transient(0)

    with pytest.raises(PluginLoadError, match="`search`: kind lot"):
        assemble([plugin])


def test_the_guide_s_auction():
    names = {"__name__": __name__}
    exec(compile("\n".join(python_blocks("search.md")), "search.md", "exec", dont_inherit=True), names)
    world, card = TestWorld([names["plugin"]]), {"title": "Owl", "level": 1}
    lot = world.create("lot", card=card, price=5, seller="bob")
    page = world.login("ann").call("auction.search", title="o", most=5)
    assert page["items"] == [{"lot": lot, "card": card, "price": 5}]
    world.create("clan", title="Night Owls", languages=["en"])
    assert world.login("ann").call("clan.search", text="owls", language="en")["items"] == ["Night Owls"]
