"""The renames that `migrate` declares for kinds, methods and maps.

Object IDs and partitions are derived from these names, so a rename rewrites nothing: data stays stored under
the first name, and new data gets that name too. Rollbacks, groups that still run the previous version, the
history and backups therefore need no conversion.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from connserver.plugin.source_lines import SourceLine


def _maps_names(renamed: object) -> bool:
    if not isinstance(renamed, Mapping):
        return False
    return all(isinstance(name, str) and name for name in (*renamed, *renamed.values()))


class Renames:
    """The successive renames of one sort of thing, which messages call `noun`."""

    def __init__(self, noun: str) -> None:
        self._noun = noun
        self.former: dict[str, list[str]] = {}
        """The earlier names of each current name, oldest first."""
        self.sources: dict[str, SourceLine] = {}

    def __bool__(self) -> bool:
        return bool(self.former)

    def add(self, renamed: Mapping[str, str], source: SourceLine) -> None:
        """Add a step from old to new names. Raises `PluginLoadError` if it is invalid."""
        if not _maps_names(renamed):
            source.refuse(f'migrate: write {self._noun}s={{"OLD NAME": "NEW NAME"}}, not {renamed!r:.80}')
        # Take all old names out first, so that one step can swap two names.
        histories = [(new, [*self.former.pop(old, ()), old]) for old, new in renamed.items()]
        for new, history in histories:
            if new in self.former:
                source.refuse(f"migrate: two {self._noun}s are renamed to {new!r}; give each its own name")
            self.former[new] = history
            self.sources[new] = source

    def stored(self, name: str) -> str:
        """Return the name under which the thing with this current name is stored."""
        return self.former[name][0] if name in self.former else name

    def current(self, stored: str) -> str:
        """Reverse `stored`."""
        for name, history in self.former.items():
            if history[0] == stored:
                return name
        return stored

    def check(self, declared: Collection[str]) -> None:
        """Raise `PluginLoadError` unless each new name is declared, and has a stored name of its own."""
        for name, history in self.former.items():
            source = self.sources[name]
            noun = self._noun
            if name not in declared:
                source.refuse(
                    f"migrate: the {noun} {history[-1]!r} is renamed to {name!r}, which is not declared; "
                    "write the old name first, and the new one second; a kind goes by its name, not its class"
                )
            for other in declared:
                if other != name and self.stored(other) == history[0]:
                    source.refuse(
                        f"migrate: the {noun} {name!r} stays stored as {history[0]!r}, so the {noun} "
                        f"{other!r} cannot use that name; choose another"
                    )
