"""What the manual tells a developer to declare for each of the EDITS."""

from typing import Any

from .guilds import Guild, Lot
from .ledger import Finish, Item, Player, Vault, plugin
from .promises import receive
from .realm import Hero, Loot, realm
from .release import EDITS
from .rooms import Table
from .updates import Twin, Wisp
from .villages import Village

Fields = dict[str, Any]


def split_gems(fields: Fields) -> Fields:
    return {**fields, "gems": fields.get("gems", 50) * 10}


def merge_gems(fields: Fields) -> Fields:
    return {**fields, "gems": fields["gems"] // 10}


def keep_fields(fields: Fields) -> Fields:
    return fields


if "types" in EDITS:
    plugin.migrate(Item, renamed={"level": "power"}, converted={"design": (str, int)})
    plugin.migrate(Finish, renamed={"FOIL": "SHINY"})
    plugin.migrate(receive, renamed={"fee": "postage"})

for kind in (Player, Vault, Guild, Lot, Table, Twin, Loot, Hero, Village):
    if "mills" in EDITS:
        plugin.migrate(kind, to=2, converted={"worth": (lambda old: old * 1000, lambda new: new // 1000)})
    if "cents" in EDITS:
        plugin.migrate(kind, to=2, converted={"worth": (lambda old: old * 100, lambda new: new // 100)})
    if "fame" in EDITS:
        plugin.migrate(kind, to=2, converted={"fame": (lambda old: old + 7, lambda new: new - 7)})
    if "shards" in EDITS:
        plugin.migrate(kind, to=3)(split_gems)
        plugin.migrate(kind, to=2, down=True)(merge_gems)

if "names" in EDITS:
    plugin.migrate(kinds={"guild": "clan", "house": "dynasty", "loot": "pile"})
    realm.migrate(maps={"mine": "quarry"})

if "one_way" in EDITS:
    plugin.migrate(Wisp, to=2)(keep_fields)
