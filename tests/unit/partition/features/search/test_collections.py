"""Searches and queries by items, words and counts agree with a plain model, page by page."""

from enum import Enum
from random import Random
from typing import Any

import pytest

from connserver import Context, Object, Plugin, Ref, method
from connserver.errors import ClientError, PluginLoadError
from connserver.limits import SEARCH_COLLECTION_ITEMS, SEARCH_OPERANDS
from connserver.protocol.ids import format_oid, parse_oid
from connserver.protocol.titles import words_of
from partition.loading.assembly import assemble
from partition.objects.schema.kinds import NAME
from partition.objects.search import sorted_keys
from partition.objects.search.search_index import SearchIndex
from partition.testing import TestWorld

WORDS = ["Night", "night", "OWLS", "Owl", "nine"]
TAGS = ["pvp", "pve", "PvP", "eu", ""]
SEARCH = ["title.words", ("tags", "level"), "tags.count", "ranks", "wins", "modes", "members"]


class Mode(Enum):
    DUEL = "duel"
    RAID = "raid"


def game(search=SEARCH, tags_type=set[str]):
    plugin = Plugin("game", "1")

    @plugin.kind("clan", search=search)
    class Clan(Object):
        tags: tags_type
        title: str = ""
        level: int = 0
        ranks: dict[int, str] = {}
        wins: list[int] | None = None
        modes: frozenset[Mode] = frozenset({Mode.DUEL})
        members: set[Ref[Object]] = set()

        def label(self, ctx):
            return self.ref

        @method("clans.delete")
        def delete(self, ctx: Context):
            ctx.objects.delete(self)

    @plugin.method("clans.search")
    def find(ctx: Context, me: Object, order_by: str = "level", **options: Any):
        return ctx.objects.search(Clan, show=Clan.label, order_by=order_by, **options)

    @plugin.method("clans.query")
    def query(ctx: Context, me: Object, **options: Any):
        return [clan.ref for clan in ctx.objects.query(Clan, **options)]

    @plugin.method("clans.join")
    def join(ctx: Context, me: Object, clan: Ref[Clan]):
        ctx.objects.get(clan).members.add(me.ref)
        where = {"members has": me, "modes has": Mode.DUEL}
        assert len(ctx.objects.query(Clan, where=where, order_by="level")) == 1
        return ctx.objects.search(Clan, where=where, order_by="level", show=Clan.label)

    return plugin


def random_clan(random):
    return {
        "title": " ".join(random.choices(WORDS, k=random.randrange(4))),
        "tags": random.sample(TAGS, random.randrange(5)),
        "level": random.randrange(4),
        "ranks": {str(random.randrange(4)): "chief"} if random.random() < 0.3 else {},
        "wins": random.choice([None, random.choices(range(4), k=3)]),
    }


def random_conditions(random):
    """Return each condition with its operand, and its meaning in plain Python."""
    words = random.sample(WORDS, random.randrange(3))
    tags = random.sample(TAGS, random.randrange(3))
    levels = random.sample(range(4), random.randrange(4))
    prefix = random.choice(["n", "ow", "owls", "pv"])
    number = random.randrange(4)

    def words_in(clan):
        return clan["title"].lower().split()

    conditions = [
        ("title.words has", ", ".join(words), lambda clan: all(w.lower() in words_in(clan) for w in words)),
        ("title.words starts", prefix, lambda clan: any(w.startswith(prefix) for w in words_in(clan))),
        ("tags has", tags, lambda clan: set(tags) <= set(clan["tags"])),
        ("tags starts", "pV", lambda clan: any(tag.lower().startswith("pv") for tag in clan["tags"])),
        ("tags.count <=", number, lambda clan: len(clan["tags"]) <= number),
        ("ranks has", number, lambda clan: str(number) in clan["ranks"]),
        ("wins has", number, lambda clan: number in (clan["wins"] or [])),
        ("level in", levels, lambda clan: clan["level"] in levels),
        ("level !=", number, lambda clan: clan["level"] != number),
    ]
    return random.sample(conditions, random.randrange(3))


def expected(model, conditions, order_by):
    def position(oid):
        return model[oid]["level"] if "level" in order_by else len(model[oid]["tags"]), oid

    oids = [oid for oid, clan in model.items() if all(meets(clan) for _, _, meets in conditions)]
    return sorted(oids, key=position, reverse=order_by.startswith("-"))


def pages(client, **options):
    page = client.call("clans.search", **options)
    yield page["items"]
    while page["next"]:
        page = client.call("clans.search", after=page["next"], **options)
        yield page["items"]


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("seed", range(6))
def test_pages_agree_with_a_plain_model_while_objects_and_groups_change(monkeypatch, seed):
    monkeypatch.setattr(sorted_keys, "CHUNK_KEYS", 4)
    random = Random(seed)
    world = TestWorld([game(search=[])], seed=seed)
    ann = world.login("ann")
    model = {}

    def create():
        clan = random_clan(random)
        oid = world.create("clan", near=random.choice([ann, random.randrange(65_536)]), **clan)
        model[oid] = clan
        return oid

    def change():
        oid = random.choice(list(model))
        if random.random() < 0.2:
            assert ann.call("clans.delete", clan=oid)["status"] == 0
            del model[oid]
            return {oid, create()}
        model[oid] = random_clan(random)
        world.put(oid, **model[oid])
        return {oid}

    for _ in range(40):
        create()
    world.use([game()])
    for number in range(30):
        conditions = random_conditions(random)
        where = {condition: operand for condition, operand, _ in conditions}
        order_by = random.choice(["level", "-level", "tags.count", "-tags.count"])
        found, changed = [], set()
        for page in pages(ann, where=where, order_by=order_by, limit=random.choice([2, 7, 50])):
            assert set(page) <= set(expected(model, conditions, order_by)), where
            found += page
            changed |= change()
        matches = expected(model, conditions, order_by)
        stable = [oid for oid in matches if oid not in changed]
        assert [oid for oid in found if oid not in changed] == stable, (where, order_by)
        nearby = [oid for oid in matches if oid[:4] == ann.oid[:4]]
        assert ann.call("clans.query", where=where, order_by=order_by)["result"] == nearby, where
        if number == 10:
            world._cluster.split(ann.group)
        if number == 20:
            world.restart(1)
    world.check()


@pytest.fixture
def world():
    return TestWorld([game()])


def test_items_can_be_references_enum_members_and_uncommitted(world):
    ann = world.login("ann")
    clan = world.create("clan", near=ann, tags=[])
    world.overwrite(clan, "clan", 1, {"tags": []})  # from before `modes` was declared
    assert ann.call("clans.search", where={"modes has": "duel"})["items"] == [clan]
    world.create("clan", near=ann, tags=[])
    assert ann.call("clans.join", clan=clan)["items"] == [clan]


@pytest.mark.parametrize("where", [{"title.words has": "199"}, {"level in": [199]}, {"tags has": "late"}])
def test_a_page_examines_few_objects(world, monkeypatch, where):
    for level in range(200):
        world.create("clan", title=f"Clan {level}", level=level, tags=["late"] if level > 99 else [])
    ann = world.login("ann")
    ann.call("clans.search")
    row, examined = SearchIndex.row, []
    monkeypatch.setattr(SearchIndex, "row", lambda index, oid: examined.append(oid) or row(index, oid))
    assert ann.call("clans.search", where=where, limit=1)["items"]
    assert len(examined) <= 4


def test_words_ignore_punctuation_and_invisible_characters_but_keep_their_marks():
    assert words_of("[EU]\u3000\uff2eight_O\u200bwls🦉 हिन्दी owls") == ["eu", "night", "owls", "🦉", "हिन्दी"]


@pytest.mark.parametrize(
    ("title", "text", "is_found"),
    [
        ("Owls™", "owls", True),
        ("Ⓞⓦⓛⓢ", "owls", True),
        ("L\u00b4Ordre", "ordre", True),
        ("Owls🇬🇧🇪🇸", "🇪🇸", True),
        ("Owls 🇪🇸", "🇸🇪", False),
        ("Night\U0001faffOwls", "owls \U0001faff", True),  # reserved for a future emoji
        ("Owls", "\U0001faff", False),
    ],
)
def test_signs_and_emoji_are_not_part_of_a_word(world, title, text, is_found):
    clan = world.create("clan", tags=[], title=title)
    reply = world.login("ann").call("clans.search", where={"title.words has": text})
    assert (clan in reply["items"]) == is_found


@pytest.mark.parametrize("is_elsewhere", [False, True])
def test_a_searched_collection_cannot_outgrow_the_limit_but_a_larger_one_stays_usable(is_elsewhere):
    def version(search):
        plugin = game(search)
        (clan_kind,) = (declared.cls for declared in plugin.kinds)

        @plugin.method("clans.win")
        def win(ctx: Context, me: Object, clan: clan_kind, drops: int = 0):
            del clan.wins[:drops]
            clan.wins.append(-1)

        return plugin

    world = TestWorld([version(["level"])])
    ann = world.login("ann")
    near = world.login("bob", apart_from=ann) if is_elsewhere else ann
    large, full = (format_oid(parse_oid(near.oid) ^ bit) for bit in (1, 2))  # named, so they can be borrowed
    world.overwrite(
        large, "clan", 1, {NAME: "a", "tags": [], "wins": list(range(2 * SEARCH_COLLECTION_ITEMS))}
    )
    world.overwrite(full, "clan", 1, {NAME: "b", "tags": [], "wins": [-2] * (SEARCH_COLLECTION_ITEMS - 1)})
    world.use([version(["level", "wins"])])
    assert ann.call("clans.search", where={"wins has": 2 * SEARCH_COLLECTION_ITEMS - 1})["items"] == [large]
    assert ann.call("clans.win", clan=large, drops=1)["status"] == 0
    assert ann.call("clans.win", clan=full)["status"] == 0
    for clan in (large, full):
        assert "at most 1000" in world.incidents[ann.call("clans.win", clan=clan)["incident"]]
    with pytest.raises(ClientError, match="at most 1000"):
        world.create("clan", tags=[], wins=[0] * (SEARCH_COLLECTION_ITEMS + 1))


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"where": {"tags": "pvp"}}, "write 'tags has'"),
        ({"where": {"level has": 1}}, "add `.words`"),
        ({"where": {"level in": "12"}}, "needs a list"),
        ({"where": {"title.words has": 1}}, "needs a string"),
        ({"where": {"wins.count": 1}}, "list that in its `search"),
        ({"order_by": "tags"}, "has `.count`"),
    ],
)
def test_mistakes_are_explained(world, options, message):
    assert message in world.incidents[world.login("ann").call("clans.search", **options)["incident"]]


def test_too_many_words_are_the_client_s_mistake(world):
    text = " ".join(map(str, range(SEARCH_OPERANDS + 1)))
    assert world.login("ann").call("clans.search", where={"title.words has": text})["error"] == "bad_argument"


@pytest.mark.parametrize("entry", [("level", "tags"), "level.words", "title.count", "title.words.count"])
def test_impossible_indexes_are_refused(entry):
    with pytest.raises(PluginLoadError, match="`search`: kind clan"):
        assemble([game([entry])])


@pytest.mark.parametrize(
    ("search", "where"), [(["level"], {"tags !=": "a"}), (["level", "tags"], {"tags": "a"})]
)
def test_a_group_with_another_index_fails_the_search(search, where):
    world = TestWorld([game(["level", "tags"], tags_type=str)])
    ann = world.login("ann")
    world._cluster.groups[1 - ann.group].use(assemble([game(search)]))
    assert ann.call("clans.search", where=where)["code"] == "search_unavailable"


@pytest.mark.parametrize(
    ("where", "levels"),
    [
        ({"tags !=": "pvp"}, [2, 3]),
        ({"tags !=": []}, [1, 2]),
        ({"wins !=": 7}, [1, 3]),
        ({"wins !=": None}, [2]),
        ({"title.words !=": "OWLS"}, [2, 3]),
    ],
)
def test_a_query_tells_a_missing_item_from_another_collection(where, levels):
    world = TestWorld([game()])
    ann = world.login("ann")
    world.create("clan", near=ann, level=1, tags=["eu", "pvp"], title="Night Owls")
    world.create("clan", near=ann, level=2, tags=["eu"], wins=[7])
    world.create("clan", near=ann, level=3, tags=[])
    found = ann.call("clans.query", where=where, order_by="level")["result"]
    assert [world.fields(each)["level"] for each in found] == levels
