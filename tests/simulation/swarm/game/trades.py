"""Transactions, and the change tracking of large and richly typed values."""

from collections import Counter
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Literal, NamedTuple, NotRequired, TypedDict

from connserver import Bounds, Context, Object, Ref, Refused, sensitive, transient

from .ledger import Finish, Holder, Player, new_item, plugin, stamp, take_estate, transfer

MAX_ITEMS = 120


@plugin.method("trades.forge")
def forge(ctx: Context, me: Player, key: str, dice: int) -> None:
    stamp(me, key)
    is_bulk = dice % 4 == 0 and len(me.items) < MAX_ITEMS
    for number in range(70 if is_bulk else 2):
        me.items[f"{key}-{number}"] = new_item()
        me.forged[f"{key}-{number}"] = 1


@plugin.method("trades.swap")
def swap(ctx: Context, me: Player, others: list[Holder], key: str, dice: int) -> None:
    stamp(me, key)
    for other in others:
        transfer(me, other, dice)
        transfer(other, me, dice // 2)
    if dice % 9 == 0:
        raise Refused("regretted")


@plugin.method("trades.engrave")
def engrave(ctx: Context, me: Player, other: Player, key: str, dice: int) -> None:
    """Edit the collections of a borrowed object in place."""
    stamp(me, key)
    names = list(other.items)
    for name in names[dice % 3 :: 25]:
        other.items[name].runes.append(dice)
    if names and dice % 2:
        other.items[names[0]] = replace(other.items.pop(names[0]), runes=[])
    if not other.stock:
        other.stock.extend(range(400))
    start = dice % len(other.stock)
    other.stock[start : start + 2] = [dice] * (dice % 4)
    if dice % 5 == 0:
        take_estate(other)
        raise Refused("regretted")


@plugin.method("trades.has_ticket")
def has_ticket(ctx: Context, me: Player, ticket: str) -> bool:
    return ticket in me.tickets


class Place(NamedTuple):
    x: int
    y: float


class Line(TypedDict):
    author: Ref[Player]
    at: datetime
    place: Place | None
    marks: list[int]
    mood: NotRequired[Literal["calm", "wild"]]


@plugin.kind("diary", undo="skip", reuse_names=True)
class Diary(Object):
    """Every field counts the pages in its own way."""

    pages: int = 0
    lines: list[Line] = []
    numbers: set[int] = set()
    squares: dict[int, int] = {}
    shelves: dict[str, dict[int, tuple[int, str]]] = {}
    finishes: Counter[Finish] = Counter()
    recent: list[int | str] = []
    price: Decimal = Decimal(0)
    time: timedelta = timedelta()
    seal: bytes = sensitive(b"")
    drafts: dict[str, list[int]] = transient({})


@plugin.method("trades.write")
def write(ctx: Context, me: Player, dice: Annotated[int, Bounds(min=0)]) -> None:
    ctx.call(ctx.objects.named(Diary, "diary"), add_pages, author=me.ref, dice=dice)


@plugin.internal(create=True)
def add_pages(ctx: Context, me: Diary, author: Ref[Player], dice: int) -> None:
    _verify_diary(me)
    now = datetime.fromtimestamp(ctx.now, UTC)
    count = 1 if me.pages else 150
    for page in range(me.pages, me.pages + count):
        me.lines.insert(dice % (page + 1), Line(author=author, at=now, place=Place(page, 0.5), marks=[]))
        me.lines[dice // 2 % (page + 1)]["marks"].append(page)
        me.numbers.add(page)
        me.squares[page] = page * page
        me.shelves.setdefault(str(page % 2), {})[page] = page, "page"
        me.finishes[new_item().finish] += 1
        me.recent.append(page if page % 2 else str(page))
        me.drafts[str(page)] = [dice] * 20
    me.pages += count
    me.price += count
    me.time += timedelta(seconds=count)
    me.seal += bytes(count)
    if dice % 5 == 0:
        me.lines.pop()
        me.numbers.discard(0)
        del me.squares[0]
        raise Refused("regretted")


def _verify_diary(diary: Diary) -> None:
    collections = diary.lines, diary.numbers, diary.squares, diary.recent, diary.seal, diary.drafts
    counts = [
        *map(len, collections),
        sum(len(line["marks"]) for line in diary.lines),
        sum(map(len, diary.shelves.values())),
        diary.finishes[new_item().finish],
        int(diary.price),
        diary.time.seconds,
    ]
    assert set(counts) == {diary.pages}, f"the diary has lost a change: {counts} for {diary.pages} pages"
