"""`Update`: checks a change of a `TestWorld`'s plugins with the steps that its workers would take."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import chain

from connserver.errors import PluginLoadError
from connserver.plugin.impacts import Impact, deletions, totals
from connserver.plugin.invisible_fields import merged
from connserver.plugin.reset_fields import distinct
from partition.callbacks.fixed_options import FixedOptions
from partition.callbacks.kept_speeds import speed_warnings
from partition.callbacks.plugin_table import PluginTable
from partition.callbacks.stored_data import stored_data
from partition.group import Group
from partition.versions.compatibility.declarations import Declarations, declarations_of
from partition.versions.compatibility.scan import Scan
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
    ) -> None:
        stored = [stored_data(group.store, running, remembered=fixed, now=now) for group in groups]
        counts: defaultdict[str, Counter[int]] = defaultdict(Counter)
        for data in stored:
            data.refuse_changed_options(new)
            for kind, by_schema in data.counts.items():
                counts[kind].update(by_schema)
        old = declarations_of(running)
        scan = Scan(old.with_history(Declarations.unpack(remembered)) if remembered else old, new, counts)
        outline = outline_of(new, chain.from_iterable(data.entities for data in stored))
        impacts: list[Impact] = []
        for group, data in zip(groups, stored, strict=True):
            with closing(GroupValues(group.store, group.background_work.awaited.values)) as values:
                scan.test(values.all(scan.scope))
            impacts += assess(running, outline, data.fixed, group.store.snapshot())
        self.verdict = verdict = scan.verdict()
        stores = [group.store for group in groups]
        self._impacts = totals([*impacts, *(with_names(each, stores) for each in verdict.impacts)])
        self.warnings = [
            *(str(each) for each in self._impacts if not (each.deletes or each.harms)),
            *sorted({text for data in stored for text in speed_warnings(new, data.speeds)}),
            *verdict.warnings,
        ]

    def require_consent(self, *, delete_data: bool, allow_harm: bool) -> None:
        """Raise PluginLoadError if the change needs a consent that it lacks."""
        if not delete_data and (deleted := deletions([*self._impacts, *self.verdict.dropped])):
            raise PluginLoadError(f"{' '.join(deleted)} To accept that, pass delete_data=True")
        harms = [str(each) for each in self._impacts if each.harms]
        harms += [f"{each.text}." for each in self.verdict.resets if not (each.is_removed or delete_data)]
        if harms and not allow_harm:
            raise PluginLoadError("\n".join([*harms, "To go ahead anyway, pass allow_harm=True"]))
