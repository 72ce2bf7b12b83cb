"""`Update`: checks a change of a `TestWorld`'s plugins with the steps that its workers would take."""

from __future__ import annotations

import warnings
from collections import Counter, defaultdict
from collections.abc import Sequence
from itertools import chain
from typing import Final

from msgspec.structs import replace

from connserver.cluster.findings import ROLLBACK_ADVICE, Finding, merged, unaccepted
from connserver.errors import PluginLoadError
from partition.declared.plugin_table import PluginTable
from partition.group import Group
from partition.versions.compatibility.declarations import Declarations, declarations_of
from partition.versions.compatibility.findings import with_names
from partition.versions.compatibility.fixed_options import FixedOptions
from partition.versions.compatibility.kept_speeds import speed_warnings
from partition.versions.compatibility.round_trips import missing_migration
from partition.versions.compatibility.scan import Scan, ScanResult
from partition.versions.compatibility.stored_data import stored_data
from partition.versions.compatibility.values import GroupValues
from partition.versions.impact.assess import assess
from partition.versions.impact.outline import outline_of

STRICT_CODES: Final = ("invisible", "map", "room", "retention", "speed")
"""The notes whose warning a filter can turn into an error. Any other must not stop a harmless change."""


class Update:
    """Raises PluginLoadError if no consent can make the change possible.

    `fixed` and `remembered` are what the groups know of earlier versions.
    """

    def __init__(
        self,
        groups: Sequence[Group],
        running: PluginTable,
        new: PluginTable,
        fixed: FixedOptions,
        remembered: bytes,
        now: float,
        *,
        is_rollback: bool = False,
    ) -> None:
        stored = [stored_data(group.store, running, remembered=fixed, now=now) for group in groups]
        counts: defaultdict[str, Counter[int]] = defaultdict(Counter)
        for data in stored:
            data.refuse_changed_options(new)
            for kind, by_schema in data.counts.items():
                counts[kind].update(by_schema)
        old = declarations_of(running)
        missing = filter(None, (missing_migration(running, new, name) for name in new.plugins))
        self._groups = groups
        if remembered:
            old = old.with_history(Declarations.unpack(remembered))
        self._scan = Scan(old, new, counts, is_rollback=is_rollback)
        outline = outline_of(new, chain.from_iterable(data.entities for data in stored))
        self._findings = [
            finding
            for group, data in zip(groups, stored, strict=True)
            for finding in assess(running, outline, data, group.store.snapshot())
        ]
        self._is_rollback = is_rollback
        speeds = (text for data in stored for text in speed_warnings(new, data.speeds))
        self._findings += [Finding("speed", "note", text) for text in speeds]
        self._findings += [
            Finding("way_back", "note", f"A rollback will be refused, because {each}.") for each in missing
        ]
        self._values = [
            GroupValues(group.store, running, group.background_work.only_in_memory) for group in groups
        ]
        for values in self._values:
            self._scan.test(values.all(self._scan.scope))

    def conclude(self, *, delete_data: bool, allow_harm: bool) -> ScanResult:
        """Test the last writes. Raises PluginLoadError if the change needs a consent that it lacks."""
        for group, values in zip(self._groups, self._values, strict=True):
            group.run_inputs()
            values.close()
            self._scan.test(values.remaining())
        result = self._scan.result()
        stores = [group.store for group in self._groups]
        findings = merged([*self._findings, *(with_names(each, stores) for each in result.findings)])
        if stops := unaccepted(findings, deletion=delete_data, harm=allow_harm):
            options = {
                "delete_data=True" if each.severity == "deletion" else "allow_harm=True" for each in stops
            }
            advice = [ROLLBACK_ADVICE] if self._is_rollback and "allow_harm=True" in options else []
            remedy = f"To go ahead anyway, pass {' and '.join(sorted(options))}"
            raise PluginLoadError("\n".join([*map(str, stops), *advice, remedy]))
        return replace(result, findings=findings)


def warn_of_notes(findings: Sequence[Finding]) -> None:
    """Issue one warning for all notes.

    Under an `error` filter, `pytest.warns` raises any warning that it does not expect. A separate one would
    therefore fail a game's test whenever a release learns to find something new.
    """
    notes = [each for each in findings if each.severity == "note" and each.code != "reset"]
    if not notes:
        return
    try:
        warnings.warn("\n".join(map(str, notes)), stacklevel=4)
    except UserWarning as warning:
        if any(each.code in STRICT_CODES for each in notes):
            raise
        warnings.showwarning(warning, UserWarning, __file__, 0)
