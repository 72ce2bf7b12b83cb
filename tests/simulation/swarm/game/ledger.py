"""The books that all features keep, so that a run can be audited from its stored objects alone.

* Gold is created only together with `minted`, and an item with its entry in `forged`.
* A request stamps its key into `tickets`. Work that it promises stamps `KEY.end`.
* A holder that is deleted leaves everything to the vault.
* Only migrations change `worth`, `fame` and `gems`, so every holder must have its version's defaults.
"""

from dataclasses import dataclass, field
from enum import StrEnum, auto
from typing import Any

from connserver import Context, Counted, Object, Plugin, shared

from .release import EDITS, VERSION

plugin = Plugin("swarm", VERSION)

SCHEMA = 1 + len({"mills", "cents", "fame", "shards"}.intersection(EDITS))
WORTH = 5
if "mills" in EDITS:
    WORTH = 5000
if "cents" in EDITS:
    WORTH = 500
FAME = 10 if "fame" in EDITS else 3
GEMS = 500 if "shards" in EDITS else 50


class Finish(StrEnum):
    PLAIN = auto()
    if "types" in EDITS:
        SHINY = auto()
    else:
        FOIL = auto()


@dataclass
class Item:
    if "types" in EDITS:
        power: int = 0
        design: str = ""
    else:
        level: int = 0
        design: int = 0
    finish: Finish = Finish.PLAIN
    runes: list[int] = field(default_factory=list)


def new_item() -> Item:
    """All items are equal except for their runes. No other field has its default."""
    return Item(7, "12", Finish.SHINY) if "types" in EDITS else Item(7, 12, Finish.FOIL)


def verify_item(item: Item) -> None:
    expected = new_item()
    expected.runes = item.runes
    assert item == expected, f"version {VERSION} misreads an item: {item}"


class Holder(Object):
    gold: Counted[int] = 0
    minted: int = 0
    items: Counted[dict[str, Item]] = {}
    forged: dict[str, int] = {}
    tickets: Counted[dict[str, int]] = {}
    worth: int = WORTH
    fame: int = FAME
    if "gems" in EDITS:
        gems: int = GEMS


def migrated_values(holder: Holder) -> list[int]:
    return [holder.worth, holder.fame, holder.gems if "gems" in EDITS else GEMS]


def verify(holder: Holder) -> None:
    values = migrated_values(holder)
    assert values == [WORTH, FAME, GEMS], f"a holder is misread: {values} in version {VERSION}"


def stamp(holder: Holder, key: str, times: int = 1) -> None:
    verify(holder)
    holder.tickets[key] = holder.tickets.get(key, 0) + times


def mint(holder: Holder, gold: int) -> None:
    holder.gold += gold
    holder.minted += gold


def transfer(source: Holder, target: Holder, dice: int) -> None:
    """Move a little gold and, if `dice` is odd, an item."""
    verify(source)
    verify(target)
    gold = 1 + dice % 7
    if source.gold >= gold:
        source.gold -= gold
        target.gold += gold
    if source.items and dice % 2:
        name = min(source.items)
        _store_item(target, name, source.items.pop(name))


def _store_item(holder: Holder, name: str, item: Item) -> None:
    verify_item(item)
    assert name not in holder.items, f"an item exists twice: {name}"
    holder.items[name] = item


@dataclass
class Estate:
    gold: int
    minted: int
    items: dict[str, Item]
    forged: dict[str, int]
    tickets: dict[str, int]


def take_estate(holder: Holder) -> Estate:
    estate = Estate(holder.gold, holder.minted, {**holder.items}, {**holder.forged}, {**holder.tickets})
    holder.gold = holder.minted = 0
    holder.items.clear()
    holder.forged.clear()
    holder.tickets.clear()
    return estate


def add_estate(holder: Holder, estate: Estate) -> None:
    holder.gold += estate.gold
    holder.minted += estate.minted
    holder.forged.update(estate.forged)
    for name, item in estate.items.items():
        _store_item(holder, name, item)
    for key, times in estate.tickets.items():
        stamp(holder, key, times)


@plugin.kind("vault", schema=SCHEMA)
class Vault(Holder):
    pass


@plugin.internal(create=True)
def deposit(ctx: Context, me: Vault, estate: Estate) -> None:
    add_estate(me, estate)


def leave_to_vault(ctx: Context, holder: Holder) -> None:
    ctx.call(ctx.objects.named(Vault, "vault"), deposit, estate=take_estate(holder))


@plugin.kind("player", user=True, schema=SCHEMA, search=["gold"])
class Player(Holder):
    gold: Counted[int] = shared(400)
    minted: int = 400
    items: Counted[dict[str, Item]] = shared({})
    stock: list[int] = shared([])

    def listing(self, ctx: Context) -> list[Any]:
        return [self.gold, str(self.ref)]


@plugin.on_delete
def settle_estate(ctx: Context, me: Player) -> None:
    leave_to_vault(ctx, me)
