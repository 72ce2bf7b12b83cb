"""`Update`: checks a change of a `TestWorld`'s plugins with the steps that its workers would take."""

from __future__ import annotations

import warnings
from collections import Counter, defaultdict
from collections.abc import Sequence
from itertools import chain

from msgspec.structs import replace

from connserver.errors import PluginLoadError
from connserver.plugin.impacts import ROLLBACK_ADVICE, deletions, totals
from partition.declared.plugin_table import PluginTable
from partition.group import Group
from partition.versions.compatibility.declarations import Declarations, declarations_of
from partition.versions.compatibility.findings import with_names
from partition.versions.compatibility.fixed_options import FixedOptions
from partition.versions.compatibility.kept_speeds import speed_warnings
from partition.versions.compatibility.objects import DELETES_VALUES
from partition.versions.compatibility.round_trips import missing_migration
from partition.versions.compatibility.scan import Scan, ScanResult
from partition.versions.compatibility.stored_data import stored_data
from partition.versions.compatibility.values import GroupValues
from partition.versions.impact.assess import assess
from partition.versions.impact.outline import outline_of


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
        self._doubts = [f"A rollback will be refused, because {each}." for each in missing]
        self.invisible: list[str] = []
        self.notes: list[str] = []
        """What the scan reports besides harm, after `conclude`."""
        self._groups = groups
        if remembered:
            old = old.with_history(Declarations.unpack(remembered))
        self._scan = Scan(old, new, counts, is_rollback=is_rollback, tries_way_back=True)
        outline = outline_of(new, chain.from_iterable(data.entities for data in stored))
        self._impacts = [
            impact
            for group, data in zip(groups, stored, strict=True)
            for impact in assess(running, outline, data, group.store.snapshot())
        ]
        self._is_rollback = is_rollback
        self._warnings = sorted({text for data in stored for text in speed_warnings(new, data.speeds)})
        self._values = [
            GroupValues(group.store, running, group.background_work.awaited.values) for group in groups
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
        impacts = totals([*self._impacts, *(with_names(each, stores) for each in result.impacts)])
        harms = [str(each) for each in impacts if each.harms]
        if not delete_data:
            deleted = deletions([*impacts, *result.dropped])
            if deleted:
                raise PluginLoadError(f"{' '.join(deleted)} To accept that, pass delete_data=True")
            harms += [f"{each.text}." for each in result.resets if not each.is_removed]
        if harms and not allow_harm:
            if self._is_rollback:
                harms.append(ROLLBACK_ADVICE)
            raise PluginLoadError("\n".join([*harms, "To go ahead anyway, pass allow_harm=True"]))
        harmless = [with_names(each, stores) for each in result.impacts if not each.harms]
        self._doubts += [str(each) for each in harmless if each.asks]
        self._doubts += [str(each) for each in result.dropped if DELETES_VALUES in each.text]
        self.notes = [*(str(each) for each in harmless if not each.asks), *result.warnings]
        self.invisible = [str(field) for field in result.invisible]
        hidden = [str(each) for each in totals(self._impacts) if not (each.deletes or each.harms)]
        problems = [*hidden, *self._warnings]
        self._add_doubts(problems or self.invisible or self.notes)
        return replace(result, warnings=problems)

    def _add_doubts(self, texts: list[str]) -> None:
        """Append the doubts to the last of these warnings, if there is one.

        Under an `error` filter, `pytest.warns` raises any warning that it does not expect. A separate one
        would therefore fail a game's test whenever a release learns to find something new.
        """
        if self._doubts:
            texts[-1:] = ["\n".join([*texts[-1:], *self._doubts])]


def warn_only(text: str) -> None:
    """Issue a warning that never becomes an error, which would stop a harmless change."""
    try:
        warnings.warn(text, stacklevel=4)
    except UserWarning as warning:
        warnings.showwarning(warning, UserWarning, __file__, 0)
