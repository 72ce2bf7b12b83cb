"""A game with a field of every supported type, and seeded changes that also apply to an ordinary object."""

from collections import Counter
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum, Flag, IntEnum, StrEnum, auto
from random import Random
from typing import Literal, NamedTuple, TypedDict
from uuid import UUID

from connserver import Context, Object, Plugin, Ref, Refused, shared, transient
from connserver.testing import TestWorld


class Color(StrEnum):
    RED = "red"
    BLUE = "blue"


class Rank(IntEnum):
    LOW = 1
    HIGH = 10


class Heading(Enum):
    UP = (0, -1)
    DOWN = (0, 1)


class Right(Flag):
    BUILD = auto()
    KICK = auto()


class Cell(NamedTuple):
    x: int
    y: int


@dataclass(frozen=True, slots=True)
class Card:
    color: Color
    rank: Rank


@dataclass
class Item:
    name: str
    color: Color = Color.RED
    runes: set[int] = field(default_factory=set)
    notes: list[str] = field(default_factory=list)
    maker: Ref[Object] | None = None


@dataclass
class Potion:
    name: str
    kind: Literal["potion"] = "potion"


class Visit(TypedDict):
    day: date
    cell: Cell


def number(r):
    return r.randrange(-5, 60)


def card(r):
    return Card(r.choice([*Color]), r.choice([*Rank]))


def item(r):
    return Item(f"item{number(r)}", r.choice([*Color]), {number(r)}, [], r.choice([None, Ref(7)]))


VALUES = {
    "color": lambda r: r.choice([*Color]),
    "heading": lambda r: r.choice([*Heading, None]),
    "rights": lambda r: Right(r.randrange(4)),
    "seen": lambda r: datetime.fromtimestamp(r.randrange(2**40) / 1000, UTC),
    "played": lambda r: timedelta(milliseconds=r.randrange(10**9)),
    "price": lambda r: Decimal(number(r)) / 8,
    "token": lambda r: UUID(int=r.getrandbits(128)),
    "pair": lambda r: (number(r), card(r)),
    "held": lambda r: r.choice([item(r), Potion("tea"), None, number(r)]),
    "visit": lambda r: {"day": date.fromordinal(r.randrange(1, 10**6)), "cell": Cell(number(r), 1)},
}
ITEMS = {"bag": item, "hand": card, "explored": lambda r: (number(r), number(r))}
ENTRIES = {
    "slots": (number, item),
    "pawns": (number, item),
    "friends": (lambda r: Ref(number(r) + 6), lambda r: r.choice([*Rank])),
    "board": (lambda r: Cell(number(r), 0), card),
    "gems": (VALUES["color"], number),
}
STORED = [name for name in (*VALUES, *ITEMS, *ENTRIES) if name != "pawns"]


def mutate(target, seed, names):
    r = Random(seed)
    for name in r.choices(names, [1 if name in VALUES else 4 for name in names], k=r.randrange(1, 7)):
        value = getattr(target, name)
        if isinstance(value, Item) and r.random() < 0.5:
            change_item(value, r)
        elif name in VALUES:
            setattr(target, name, VALUES[name](r))
        elif r.random() < 0.1:
            setattr(target, name, value.copy())
        elif name in ITEMS:
            change_items(value, ITEMS[name], r)
        else:
            change_entries(value, *ENTRIES[name], r)


def change_item(value, r):
    if isinstance(value, Item):
        value.color = r.choice([*Color])
        value.runes ^= {number(r)}
        value.notes[2:] = [str(number(r))]


def change_items(items, make, r):
    new = [make(r) for _ in range(r.choice([0, 1, 1, 2, 150 if len(items) < 300 else 0]))]
    if isinstance(items, set):
        items -= set(sorted(items, key=repr)[: r.randrange(3)])
        items.update(new)
    else:
        items += new
        for each in r.sample(items, min(2, len(items))):
            change_item(each, r)
        del items[: r.randrange(2)]


def change_entries(entries, key, make, r):
    for action in r.choices(["get", "set", "pop", "fill", "all"], [8, 6, 5, 2, 1], k=2):
        if action == "get":
            change_item(entries.get(key(r)), r)
        elif action == "pop":
            entries.pop(key(r), None)
        elif action == "all":
            for each in entries.values():
                change_item(each, r)
        else:
            for _ in range(30 if action == "fill" else 1):
                entries[key(r)] = make(r)


def exact(target, names):
    """The fields as text that shows their classes and order, except for the order of sets."""

    def show(value):
        if isinstance(value, set):
            return "set", sorted(map(show, value))
        if isinstance(value, Item):
            return "Item", show(vars(value))
        if isinstance(value, dict):
            return isinstance(value, Counter), [(repr(key), show(each)) for key, each in dict.items(value)]
        return [*map(show, value)] if isinstance(value, list) else repr(value)

    return {name: str(show(getattr(target, name))) for name in names}


def typed_game(schema=1):
    plugin = Plugin("game", str(schema))

    @plugin.kind("player", schema=schema)
    class Player(Object):
        color: Color = shared(Color.RED)
        heading: Heading | None = shared(None)
        rights: Right = shared(Right(0))
        seen: datetime = shared(datetime(2030, 1, 1, tzinfo=UTC))
        played: timedelta = shared(timedelta())
        price: Decimal = shared(Decimal("0.50"))
        token: UUID | None = shared(None)
        pair: tuple[int, Card] = shared((0, Card(Color.RED, Rank.LOW)))
        held: Item | Potion | int | None = shared(None)
        visit: Visit | None = shared(None)
        bag: list[Item] = shared([])
        hand: set[Card] = shared(set())
        explored: set[tuple[int, int]] = shared(set())
        slots: dict[int, Item] = shared({})
        friends: dict[Ref[Object], Rank] = shared({})
        board: dict[Cell, Card] = shared({})
        gems: Counter[Color] = shared(Counter())
        pawns: dict[int, Item] = transient({})

    @plugin.method("game.change")
    def change(ctx: Context, me: Player, other: Player, seed: int, names: list[str], fails: bool = False):
        mutate(other, seed, names)
        if fails and seed % 2:
            raise Refused("no")
        if fails:
            me.hand = 5  # found only after the other fields have been encoded

    @plugin.method("game.read")
    def read(ctx: Context, me: Player, names: list[str]) -> dict[str, str]:
        return exact(me, names)

    for to in range(2, schema + 1):

        @plugin.migrate("player", to=to)
        def recolor(fields):
            return {**fields, "heading": Heading.DOWN, "hand": {Card(Color.BLUE, Rank.HIGH)}}

    return plugin


class OneField:
    """A world with a player whose only field is `value`."""

    def __init__(self, annotation, default):
        self.world = TestWorld([self._plugin(annotation, default)], 1)
        self.player = self.world.login("ann")

    def _plugin(self, annotation, default):
        plugin = Plugin("game", "1")

        @plugin.kind("player")
        class Player(Object):
            value: annotation = default

        @plugin.method("game.run")
        def run(ctx: Context, me: Player) -> None:
            self._handler(ctx, me)

        return plugin

    @property
    def value(self):
        return self.world.fields(self.player)["value"]

    def reload(self, annotation, default, **consent):
        self.world.use([self._plugin(annotation, default)], **consent)

    def run(self, handler):
        """Run a handler, and return the last line of its incident, or ""."""
        self._handler = handler
        reply = self.player.call("game.run")
        return self.world.incidents[reply["incident"]].strip().splitlines()[-1] if reply["status"] else ""

    def assign(self, value):
        return self.run(lambda ctx, me: setattr(me, "value", value))
