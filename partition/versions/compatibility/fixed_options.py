"""Refuses plugins that change an option on which stored objects depend (`Kind.fixed`).

A group remembers the options of every kind that it has run. Objects outlive their plugin, so a change is also
noticed if the kind was not declared in between.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Final, TypedDict

import msgspec

from connserver.errors import PluginLoadError
from connserver.plugin.fixed_options import NEEDED_BY, REMOVAL_HARMS, ChangeableOption, option_text
from connserver.world.declarations import AVATAR_OF
from partition.declared.plugin_table import PluginTable
from partition.objects.schema.kinds import Kind
from partition.versions.compatibility.ledgers import Ledger, refuse_moved_shops, updated_ledgers
from partition.versions.compatibility.retentions import retentions_of


class KindOptions(TypedDict):
    """The fixed options of a kind, as JSON by name, and the schema with which they were declared."""

    schema: int
    options: dict[str, str]


FixedOptions = Mapping[str, KindOptions]
"""By the name of the kind."""

RETENTIONS: Final = "cs.retentions"
"""The entry with the last value of every `Retention`. It outlasts the plugin, room kind or map."""
LEDGERS: Final = "cs.ledgers"
"""The entry with every `Ledger` that the group has run."""


def remember_options(remembered: FixedOptions, plugins: PluginTable) -> FixedOptions:
    """Return the options of these plugins' kinds, and the remembered ones of all other kinds."""
    kinds = plugins.kinds.by_name
    updated = {name: options for name, options in remembered.items() if name not in kinds}
    retentions = remembered_retentions(remembered) | {each.key: each.value for each in retentions_of(plugins)}
    if retentions:
        texts = {key: option_text(float(value)) for key, value in retentions.items()}
        updated[RETENTIONS] = KindOptions(schema=1, options=texts)
    ledgers = updated_ledgers(remembered_ledgers(remembered), plugins)
    if ledgers:
        texts = {name: msgspec.json.encode(each, order="sorted").decode() for name, each in ledgers.items()}
        updated[LEDGERS] = KindOptions(schema=1, options=texts)
    for kind in kinds.values():
        if kind.fixed:
            texts = {name: option_text(value) for name, value in kind.fixed.items()}
            updated[kind.name] = KindOptions(schema=kind.schema, options=texts)
    return updated


def remembered_retentions(remembered: FixedOptions) -> dict[str, float]:
    """Return the value with which a group last ran each retention, by its key."""
    options = remembered[RETENTIONS]["options"] if RETENTIONS in remembered else {}
    return {key: float(text) for key, text in options.items()}


def remembered_ledgers(remembered: FixedOptions) -> dict[str, Ledger]:
    """Return the ledgers that a group has run, by kind or scope."""
    options = remembered[LEDGERS]["options"] if LEDGERS in remembered else {}
    return {name: msgspec.json.decode(text, type=Ledger) for name, text in options.items()}


def refuse_changed_options(
    new: PluginTable, remembered: FixedOptions, counts: Mapping[str, Mapping[int, int]], now: float
) -> None:
    """Raise PluginLoadError if `new` changes an option of a kind that has objects, or forgets receipts.

    `counts`: the number of objects by kind and schema. With another schema, a migration converts the objects.
    """
    in_use = {name for name, schemas in counts.items() if any(schemas.values())}
    for name, old in remembered.items():
        if name not in in_use:
            continue
        _refuse_replaced_avatar(name, old["options"], new)
        kind = new.kinds.by_name.get(name)
        if kind is None:
            _refuse_removal(name, old["options"], new)
        elif kind.schema == old["schema"]:
            for option, text in old["options"].items():
                if objection := _objection(kind, option, text, now):
                    raise PluginLoadError(f"plugin {kind.plugin}: {objection}")
    refuse_moved_shops(new, remembered_ledgers(remembered), in_use)


def _refuse_replaced_avatar(kind: str, options: Mapping[str, str], new: PluginTable) -> None:
    if AVATAR_OF not in options:
        return
    world = new.worlds.get(json.loads(options[AVATAR_OF]))
    if world is not None and world.avatar.kind.name != kind:
        raise PluginLoadError(
            f"world {world.name}: its avatars are stored as the kind {kind!r}, and their players could "
            f"no longer join; keep @world.avatar({kind!r})"
        )


def _refuse_removal(kind: str, options: Mapping[str, str], new: PluginTable) -> None:
    """Refuse a part that stays but loses a kind which it needs, such as a shop that drops `stores`."""
    if NEEDED_BY not in options:
        return
    owner, option = json.loads(options[NEEDED_BY])
    if owner in new.kinds.by_name:
        refusal, reason = REMOVAL_HARMS[option]
        harm = reason.format(kind=kind, owner=owner)
        raise refusal(f"`{option}` cannot be removed, because {harm}; reload a version with `{option}`")


def _objection(kind: Kind, option: str, old_text: str, now: float) -> str:
    """Return why a kind cannot have its new value for an option, or "" if it can."""
    if option not in kind.fixed:
        return ""
    value = kind.fixed[option]
    old = json.loads(old_text)
    if option_text(value) == old_text:
        return ""
    if isinstance(value, ChangeableOption):
        return value.objection(old, now)
    change = f"`{option}` cannot change from {old!r} to {value!r}"
    part = getattr(kind.cls, "PART", None)
    if part is not None:
        type_name = part.type_name or type(part).__name__
        return (
            f"{part.name}: {change}, because its stored objects ({kind.name}) depend on it; keep {part.name} "
            f"as it was, and add a {type_name} with another name and {option}={value!r}"
        )
    schema = kind.schema + 1
    return (
        f"kind {kind.name}: {change} while objects of the kind exist; declare it with schema={schema}, and "
        f"convert them with @plugin.migrate({kind.name!r}, to={schema})"
    )
