"""`Tally`: counts the objects and the pending work that a scan finds harmed."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Container, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

import msgspec
from msgspec.structs import replace

from connserver.cluster.findings import MAX_AFFECTED, Code, Finding, Severity
from connserver.protocol.ids import format_oid, named_id, parse_oid
from connserver.protocol.objects import copied
from connserver.protocol.plain_values import to_plain
from partition.objects.schema.former_forms import FormerForms
from partition.objects.schema.kinds import NAME, USER
from partition.objects.store import Store
from partition.versions.compatibility.differences import HARMFUL, SILENT, Difference, Effect
from partition.versions.compatibility.shapes import values_at


class Tally:
    """Its findings name objects by ID; `with_names` replaces those with players' names."""

    def __init__(self) -> None:
        self._counts: Counter[Finding] = Counter()
        self._examples: dict[Finding, str] = {}
        self._affected: defaultdict[Finding, dict[str, None]] = defaultdict(dict)

    @contextmanager
    def aside(self) -> Iterator[None]:
        """Start from nothing, and afterwards forget what was added meanwhile."""
        kept = vars(self).copy()
        vars(self).update(vars(Tally()))
        try:
            yield
        finally:
            vars(self).update(kept)

    def add(
        self, code: Code, text: str, noun: str, oid: int, detail: str = "", *, severity: Severity = "harm"
    ) -> None:
        """Count a value of the object `oid`. `detail` follows that object's name in the example."""
        key = Finding(code, severity, text, noun)
        self._counts[key] += 1
        if severity == "harm" and oid and len(self._affected[key]) < MAX_AFFECTED:
            self._examples.setdefault(key, detail)
            self._affected[key][format_oid(oid)] = None

    def findings(self, sampled: Container[str]) -> list[Finding]:
        """Return what has been counted. Only a sample makes round trips, or has the `sampled` nouns."""
        return [
            replace(
                key,
                count=count,
                is_partial=key.noun in sampled or (key.code, key.severity) == ("way_back", "harm"),
                example=self._examples.get(key, ""),
                affected=tuple(self._affected[key]),
            )
            for key, count in self._counts.items()
        ]


class _Named(msgspec.Struct):
    name: str = msgspec.field(default="", name=NAME)


_decode_name = msgspec.msgpack.Decoder(_Named).decode


def with_names(finding: Finding, stores: Sequence[Store]) -> Finding:
    """Name the objects of one of a scan's findings, and begin its example with the first."""
    names = tuple(_name(oid, stores) for oid in finding.affected)
    return replace(finding, affected=names, example=f"{names[0]}{finding.example}.") if names else finding


def _name(oid: str, stores: Sequence[Store]) -> str:
    for store in stores:
        store.pack_excess()
        if (image := store.image(parse_oid(oid))) is not None:
            with suppress(msgspec.DecodeError, UnicodeDecodeError):
                if name := _decode_name(image.data or b"").name:
                    return f"{USER if image.oid == named_id(USER, name) else image.kind} {name}"
            return f"{image.kind} {oid}"
    return f"object {oid}"


def unmigrated_sentence(what: str, redefined: Sequence[str]) -> str:
    """Describe a value that the new version reads otherwise in its stored form than in its current one.

    For `redefined`, see `Declarations.redefined_since`.
    """
    if redefined:
        return (
            f"A version that was rolled back has converted {what} otherwise in {{}}, and those values would "
            f"return. To prevent that, give {', '.join(redefined)} another name than in that version, "
            "and convert it in the call of plugin.migrate that renames it."
        )
    return (
        f"The earlier migrations now give {what} another value in {{}}, which nothing has written since. To "
        "prevent that, keep those migrations and their types, use the current names in them, and rename "
        "what you convert again."
    )


def sentence(difference: Difference, consequence: str) -> str:
    """Describe a harm. `consequence` has a `{}` for its count."""
    return f"{difference.change}, {consequence}. To prevent that, {difference.remedy}."


def deletion_sentences(differences: Iterable[Difference], before: Any) -> set[str]:
    """Describe what the drops of types and arguments delete from an object or a call."""
    return {
        f"{each.change}, which {each.outcome}."
        for each in differences
        if each.effect is Effect.DROPS and any(map(each.affects, values_at(before, each.place.old)))
    }


def rewriting_sentence(difference: Difference) -> str:
    """Describe values that the new type accepts, but would write otherwise."""
    return sentence(difference, "so the value in {} is not in the form that the new type writes")


def cause_of_failure(differences: Iterable[Difference], before: Any, after: Any) -> Difference | None:
    """Return the difference that best explains why the new version rejects a value."""
    causes = (each for each in differences if each.effect in HARMFUL and each.is_in(before, after))
    return min(causes, key=lambda each: HARMFUL.index(each.effect), default=None)


def silent_changes(
    differences: Iterable[Difference], before: Any, after: Any, forms: FormerForms | None
) -> Iterator[Difference]:
    """Yield the differences that change the meaning of a value which the new version accepts."""
    for each in differences:
        if each.effect in (*SILENT, Effect.COLLIDES) and each.is_in(before, after):
            yield each
        if each.effect is Effect.CONVERTS and forms and _is_ambiguous(each, after, forms):
            yield each


def _is_ambiguous(difference: Difference, after: Any, forms: FormerForms) -> bool:
    """Whether a value has both the old and the new type, and the conversion would change it."""
    place = difference.place
    convert = forms.conversions.get((place.owner, place.member))
    for value in filter(difference.affects, values_at(after, place.new)):
        with suppress(Exception):  # it is not written for values that need no conversion
            if convert and value is not None and to_plain(convert(copied(value))) != value:
                return True
    return False
