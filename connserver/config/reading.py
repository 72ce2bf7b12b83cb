"""Converts TOML values to the dataclasses of the schema, and collects all faults.

Invariant: no key is ignored silently. One that is unknown, of the wrong type or out of range is reported
with its place; reading continues with its default, so that one run of `check` shows all faults.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import MISSING, dataclass, field, fields
from os.path import normpath
from pathlib import Path
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin

from connserver import system
from connserver.config.positions import BACKSLASH_REMEDY, Where
from connserver.config.schema import LIMIT_RANGES, OTHER_LIMIT, ClusterConfig, Endpoint, Form, OneOf, Range
from connserver.limits import Limits
from connserver.protocol.introspection import hints_of

TYPE_WORDS = {bool: "true or false", int: "an integer", str: "a string in quotes"}
MAX_VALUE_CHARS = 60


@dataclass(frozen=True, slots=True)
class Problem:
    """A fault whose line number is not known yet: the path of the value in the document, and the message."""

    where: Where
    message: str


class InvalidValue(Exception):
    """A value is invalid for its key. In a list, `at` is the item's index, and `more` holds other items'
    errors.
    """

    def __init__(self, message: str, at: Where = ()) -> None:
        super().__init__(message)
        self.at = at
        self.more: tuple[InvalidValue, ...] = ()


@dataclass(slots=True)
class Reader:
    """Reads the sections of one file, whose relative paths are relative to `base`."""

    base: Path
    whole: bool = True
    """False after a syntax error. Missing keys are then not reported, as they may be on the broken lines."""
    problems: list[Problem] = field(default_factory=list)
    faulty: set[str] = field(default_factory=set)
    """Sections and keys (`auth.provider`) with a fault; checks that read them are skipped."""

    def report(self, where: Where, message: str) -> None:
        """Add a fault."""
        self.problems.append(Problem(where, message))
        self.faulty.add(".".join([part for part in where if isinstance(part, str)][:2]))

    def document(self, values: dict[str, Any]) -> dict[str, Any]:
        """Read all sections of a cluster.toml; returns the arguments of ClusterConfig."""
        hints = hints_of(ClusterConfig)
        sections = {name: hint for name, hint in hints.items() if name not in ("file", "local")}
        self._report_unknown(values, sections, (), "section")
        out: dict[str, Any] = {}
        for name in sections.keys() & values.keys():
            hint = sections[name]
            value = values[name]
            if get_origin(hint) is tuple:
                out[name] = self._tables(get_args(hint)[0], value, name)
            elif isinstance(value, dict):
                out[name] = self.section(hint, value, (name,))
            else:
                self.report((name,), f"{name} is a section: write [{name}] and its keys below it")
        return out

    def _tables(self, cls: type[Any], value: Any, name: str) -> tuple[Any, ...]:
        if not isinstance(value, list) or not all(isinstance(item, dict) for item in value):
            self.report((name,), f"{name} is a list of sections: write [[{name}]] once for each")
            return ()
        if not value and name == "nodes":
            self.report((name,), "a cluster needs at least one node: write [[nodes]] with its name")
        return tuple(self.section(cls, item, (name, index)) for index, item in enumerate(value))

    def section[Section](
        self, cls: type[Section], values: dict[str, Any], where: Where, also: tuple[str, ...] = ()
    ) -> Section:
        """Read one section. A key with a fault gets its default, or an empty value if it has none.

        `also`: keys that are allowed there and read elsewhere.
        """
        hints = section_hints(cls)
        self._report_unknown(values, (*hints, *also), where, "key")
        arguments: dict[str, Any] = {}
        for item in fields(cls):  # type: ignore[arg-type]
            required = item.default is MISSING and item.default_factory is MISSING
            if item.name in values:
                try:
                    arguments[item.name] = self._value(hints[item.name], values[item.name])
                    continue
                except InvalidValue as invalid:
                    for fault in (invalid, *invalid.more):
                        self.report((*where, item.name, *fault.at), f"{item.name}: {fault}")
            elif required and self.whole:
                self.report((*where, item.name), f"{item.name} is missing in this [[{where[0]}]]")
            if required:
                arguments[item.name] = Path() if hints[item.name] is Path else ""
        return cls(**arguments)

    def _report_unknown(self, values: Iterable[str], known: Iterable[str], where: Where, noun: str) -> None:
        names = list(known)
        for key in values:
            if key not in names:
                self.report((*where, key), f"unknown {noun} {key!r}{did_you_mean(key, names)}")
                # The key that was meant has its default now, so checks of it would mislead.
                section = str(where[0]) + "." if where else ""
                self.faulty.update(section + name for name in nearest(key, names))

    def _value(self, hint: Any, value: Any) -> Any:
        """Convert a value to the type of an annotation, or raise InvalidValue."""
        rules: tuple[Any, ...] = ()
        if get_origin(hint) is Annotated:
            hint, *extra = get_args(hint)
            rules = tuple(extra)
        origin = get_origin(hint)
        if origin in (Union, UnionType):
            return self._union(get_args(hint), value, rules)
        if origin is Literal:
            return _choice(get_args(hint), value)
        if origin is tuple:
            return self._list(get_args(hint)[0], value)
        if hint is Path:
            return self._path(value)
        if hint is Endpoint:
            return _endpoint(value)
        if type(value) is not hint:  # not isinstance: a bool is an int, too
            raise InvalidValue(f"{shown(value)} is not {TYPE_WORDS[hint]}")
        for rule in rules:
            _check_rule(rule, value)
        return value

    def _union(self, options: tuple[Any, ...], value: Any, rules: tuple[Any, ...]) -> Any:
        """Convert to `Path | None`, or to a word or else a list or integer, by the type of the value."""
        if int in options and not isinstance(value, str):
            return self._value(Annotated[int, *rules], value)
        if int in options:
            (word,) = (option for option in options if option is not int)
            try:
                return self._value(word, value)
            except InvalidValue as invalid:
                raise InvalidValue(f"{invalid}, nor an integer without quotes") from None
        wants_list = isinstance(value, list)
        options = tuple(option for option in options if option is not NoneType)
        if len(options) == 1:
            return self._value(options[0], value)
        for option in options:
            if (get_origin(option) is tuple) == wants_list:
                return self._value(option, value)
        words = [" or ".join(map(repr, get_args(item))) for item in options if get_origin(item) is Literal]
        raise InvalidValue(f"{shown(value)} is neither {' nor '.join([*words, 'a list'])}")

    def _list(self, hint: Any, value: Any) -> tuple[Any, ...]:
        if not isinstance(value, list):
            raise InvalidValue(f"{shown(value)} is not a list: write [{shown(value)}]")
        out: list[Any] = []
        faults: list[InvalidValue] = []
        known: set[str] = set()
        for index, item in enumerate(value):
            try:
                out.append(self._value(hint, item))
                if repr(item) in known:
                    raise InvalidValue(f"{shown(item)} is listed twice")
                known.add(repr(item))
            except InvalidValue as invalid:
                faults.append(InvalidValue(str(invalid), (index, *invalid.at)))
        if faults:
            faults[0].more = tuple(faults[1:])
            raise faults[0]
        return tuple(out)

    def _path(self, value: Any) -> Path:
        if not isinstance(value, str) or not value or "\0" in value:
            raise InvalidValue(f"{shown(value)} is not a path in quotes")
        if any(char < " " and not system.is_safe_relative_path(char) for char in value):  # as in "C:\temp"
            raise InvalidValue(f"{shown(value)} contains an escape sequence; {BACKSLASH_REMEDY}")
        return absolute(self.base, value)


def absolute(base: Path, written: str) -> Path:
    """Make a path absolute that is relative to `base`; `~` is the user's home folder."""
    try:
        path = Path(written).expanduser()
    except RuntimeError as error:
        raise InvalidValue(f"{written!r}: {error}") from None
    return Path(normpath(base / path))  # not resolve(): a mounted secret can be a link whose target changes


def did_you_mean(word: str, known: Iterable[str]) -> str:
    """`; did you mean 'x'?` if a known word is similar, else the known words; appended to a message."""
    names = sorted(known)
    near = nearest(word, names)
    return f"; did you mean {near[0]!r}?" if near else f"; valid names: {', '.join(names)}"


def nearest(word: str, known: list[str], cutoff: float = 0.6) -> list[str]:
    """The known word that is most similar to a misspelt one, or an empty list."""
    from difflib import get_close_matches

    return get_close_matches(word, known, n=1, cutoff=cutoff)


def shown(value: Any) -> str:
    """Format a value as TOML, shortened for a message."""
    text = str(value)
    if isinstance(value, bool):
        text = text.lower()
    elif isinstance(value, str):
        text = f'"{value}"'
    text = "".join(char if char.isprintable() else "?" for char in text)
    return text if len(text) <= MAX_VALUE_CHARS else text[: MAX_VALUE_CHARS - 1] + "…"


def section_hints(cls: type[Any]) -> Mapping[str, Any]:
    """The annotations of a section's keys, with their ranges."""
    hints = hints_of(cls, include_extras=True)
    if cls is Limits:
        return {name: Annotated[hint, LIMIT_RANGES.get(name, OTHER_LIMIT)] for name, hint in hints.items()}
    return hints


def _endpoint(value: Any) -> Endpoint:
    if not isinstance(value, str):
        raise InvalidValue(f"{shown(value)} is not an endpoint in quotes, such as '127.0.0.1:9000'")
    try:
        return Endpoint.parse(value)
    except ValueError as error:
        raise InvalidValue(str(error)) from None


def _choice(options: tuple[str, ...], value: Any) -> str:
    for option in options:
        if isinstance(value, str) and option == value.lower():
            return option
    raise InvalidValue(f"{shown(value)} is not one of {', '.join(map(repr, options))}")


def _check_rule(rule: Any, value: Any) -> None:
    rules: dict[type[Any], Callable[[Any, Any], None]] = {
        Range: _check_range,
        Form: _check_form,
        OneOf: _check_one_of,
    }
    rules[type(rule)](rule, value)


def _check_range(rule: Range, value: int) -> None:
    if not rule.low <= value <= rule.high:
        raise InvalidValue(f"{value} is not between {rule.low} and {rule.high}")


def _check_form(rule: Form, value: str) -> None:
    if not rule.accepts(value):
        raise InvalidValue(f"{shown(value) if rule.is_quoted else 'this value'} is not {rule.words}")


def _check_one_of(rule: OneOf, value: str) -> None:
    if value not in rule.values:
        raise InvalidValue(f"{shown(value)} is not one of {', '.join(rule.values)}")
