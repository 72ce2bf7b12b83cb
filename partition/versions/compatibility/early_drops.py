"""Finds the drops that delete a value before a migration can use it.

A kind's migration receives its types already migrated, and the result of the steps before it. If it moves
`gear.backpack` elsewhere while `Gear` drops `backpack`, it finds nothing to move. Games depend on that order,
so the check migrates each object without the new drops too, and compares the results.
"""

from __future__ import annotations

from enum import Enum
from typing import Any, Final

import msgpack
from msgspec.structs import replace

from connserver.cluster.messages import Image
from connserver.errors import PluginLoadError
from connserver.plugin.migrations import DeclaredMigration, drop_paths
from connserver.protocol.annotations import Record
from partition.objects.schema.former_forms import FormerForms, Step
from partition.objects.schema.kinds import MISFIT_ERRORS, Kind
from partition.objects.schema.translators import Translators
from partition.objects.stored_form import read_fields
from partition.versions.compatibility.declarations import Declared
from partition.versions.compatibility.resets import LiveValues

REPEATS: Final = 20
"""How often a migration must give a field the same value, to show that it draws no random numbers."""


class _WithoutNewDrops(Translators):
    """Leaves out the drops that the `old` kind lacks, and collects the names of their `types`."""

    def __init__(self, forms: FormerForms, old: Declared) -> None:
        super().__init__(forms)
        self.types: set[str] = set()
        self._earlier: set[tuple[str, str]] = set()
        for shape in old.shape.parts():
            self._earlier.update(
                (shape.name, repr(key)) for key, slot in shape.slots.items() if not slot.name
            )
            self._earlier.update((shape.name, key) for key, name in shape.former.items() if not name)

    def routes(self, record: Record) -> dict[str, list[Step]]:
        routes = super().routes(record)
        self._remove(routes, record.name, [key for key, route in routes.items() if not route[-1].new])
        return routes

    def members(self, cls: type[Enum]) -> dict[Any, str]:
        members = super().members(cls)
        self._remove(members, cls.__name__, [key for key, name in members.items() if not name])
        return members

    def _remove(self, migrations: dict[Any, Any], owner: str, dropped: list[Any]) -> None:
        for key in dropped:
            if (owner, repr(key)) not in self._earlier:
                del migrations[key]
                self.types.add(owner)


class EarlyDrops:
    """Tests the drops that a kind and its types have gained since the `old` version."""

    def __init__(self, kind: Kind, old: Declared, forms: FormerForms) -> None:
        self._kind = kind
        translators = _WithoutNewDrops(forms, old)
        fields = {
            name: replace(each, translate=translators.of(each.declared)) for name, each in kind.fields.items()
        }
        self._owners = translators.types
        self._paths: list[str] = []
        steps = dict(kind.up)
        computing = [
            to for to, step in steps.items() if not isinstance(step, DeclaredMigration) or step.converts
        ]
        for to, step in kind.up.items():
            if (
                isinstance(step, DeclaredMigration)
                and step.dropped
                and old.schema < to <= max(computing, default=0)
            ):
                steps[to] = step.without_drops()
                self._paths += step.dropped
                self._owners.add(kind.cls.__name__)
        self._without_drops = replace(kind, fields=fields, up=steps)
        self._without_drops.find_translated()
        self._is_predictable: dict[str, bool] = {}

    @property
    def are_possible(self) -> bool:
        """Whether there is a new drop."""
        return bool(self._owners)

    def problems(self, image: Image, live: LiveValues | None) -> list[str]:
        """Describe each field of an object to which the migrations give another value because of a drop."""
        kind = self._kind
        if not self.are_possible or image.kind != kind.name or image.schema >= kind.schema:
            return []
        names = self._affected(image, None)
        if live is not None and live.image.schema == live.schema:
            names |= self._affected(live.image, live)
        return [
            f"What {' or '.join(sorted(self._owners))} drops is deleted before a migration of "
            f"{kind.cls.__name__} can use it, which changes {name} in {{}}. To prevent that, take it out of "
            "`dropped`, and let a migration function remove it after its use. If the migration is not meant "
            "to see it, drop it in an earlier update."
            for name in names
        ]

    def _affected(self, image: Image, live: LiveValues | None) -> set[str]:
        actual = self._migrated(self._kind, image, live)
        intended = self._migrated(self._without_drops, image, live)
        names = {name for name in actual.keys() & intended.keys() if actual[name] != intended[name]}
        for name in names - self._is_predictable.keys():
            repeats = (self._migrated(self._kind, image, live).get(name) for _ in range(REPEATS))
            self._is_predictable[name] = all(each == actual[name] for each in repeats)
        return {name for name in names if self._is_predictable[name]}

    def _migrated(self, kind: Kind, image: Image, live: LiveValues | None) -> dict[str, Any]:
        """Return the visible values after the steps of `kind`, and then all drops. Nothing if that fails."""
        transients = msgpack.unpackb(live.values) if live else {}
        try:
            fields = kind.migrate(read_fields(image), image.oid, kind.migrations(image.schema), transients)
            fields |= transients
            drop_paths(fields, self._paths)
            return {
                name: field.adapted(fields[name])[0] if name in fields else field.default
                for name, field in self._kind.fields.items()
            }
        except (PluginLoadError, *MISFIT_ERRORS):
            return {}
