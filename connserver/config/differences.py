"""Compares a node's running settings with those of a modified cluster.toml. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import Field, dataclass, fields
from typing import Any, Final

from connserver.config.changes import Change, change_of
from connserver.config.reading import shown
from connserver.config.schema import ClusterConfig

NOT_COMPARED: Final = frozenset({"file", "local"})
"""Fields of ClusterConfig that are not sections of cluster.toml."""
SECRET: Final = "(not shown)"


@dataclass(frozen=True, slots=True)
class Difference:
    """A setting that differs, such as `limits.burst`, with both values as JSON values."""

    setting: str
    old: Any
    new: Any
    change: Change

    def __str__(self) -> str:
        return f"{self.setting}: {_format(self.old)} → {_format(self.new)}"


def differences(old: ClusterConfig, new: ClusterConfig) -> list[Difference]:
    """All settings that differ, in the order of the file."""
    result: list[Difference] = []
    for section in fields(ClusterConfig):
        if section.name in NOT_COMPARED:
            continue
        before, after = getattr(old, section.name), getattr(new, section.name)
        if isinstance(before, tuple):
            result += _compare_tables(section.name, before, after)
        else:
            result += _compare_section(section.name, before, after, section)
    secrets = old.cluster_secret_file, new.cluster_secret_file
    if secrets[0] != secrets[1]:  # nodes with and without a secret refuse each other
        change = Change.STOPPED if None in secrets else Change.ROLLING
        result.append(
            Difference("secrets.cluster_secret_file", _to_json(secrets[0]), _to_json(secrets[1]), change)
        )
    for key in ("blocked_plugin", "runs_as", "external_calls"):
        before, after = getattr(old.local, key), getattr(new.local, key)
        if before != after:
            result.append(Difference(key, before, after, Change.ROLLING))
    return result


def _compare_tables(name: str, old: tuple[Any, ...], new: tuple[Any, ...]) -> Iterator[Difference]:
    """Compare the tables of `[[nodes]]` or `[[plugins]]`, which are identified by their first key."""
    if not old and not new:
        return
    key = fields((old or new)[0])[0]
    before, after = ({str(getattr(table, key.name)): table for table in tables} for tables in (old, new))
    if [*before] != [*after]:
        yield _difference(f"{name}.{key.name}", [*before], [*after], key)
    for table_name in before.keys() & after.keys():
        yield from _compare_section(f"{name}[{table_name}]", before[table_name], after[table_name])


def _compare_section(
    name: str, old: Any, new: Any, section: Field[Any] | None = None
) -> Iterator[Difference]:
    for item in fields(old):
        before, after = getattr(old, item.name), getattr(new, item.name)
        if before != after:
            yield _difference(f"{name}.{item.name}", before, after, item, section)


def _difference(
    name: str, old: Any, new: Any, item: Field[Any], section: Field[Any] | None = None
) -> Difference:
    change = change_of(item, section)
    assert change is not None, f"{name} does not say how it can change"
    if not item.repr:
        old = new = SECRET
    return Difference(name, _to_json(old), _to_json(new), change)


def _to_json(value: Any) -> Any:
    """Convert a setting to a JSON value."""
    if isinstance(value, tuple | list):
        return [_to_json(item) for item in value]
    return value if value is None or isinstance(value, bool | int | str) else str(value)


def _format(value: Any) -> str:
    if isinstance(value, list):
        return f"[{', '.join(map(_format, value))}]"
    return "not set" if value is None else shown(value)


def listed(names: Sequence[str]) -> str:
    """Join names for a sentence: "a, b and c"."""
    return " and ".join(filter(None, [", ".join(names[:-1]), *names[-1:]]))
