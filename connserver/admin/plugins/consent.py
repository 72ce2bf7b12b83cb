"""Asks for the consent that a plugin change needs, in the words of commands, the console and `dev`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias

from connserver.cluster.admin_api.base import AdminRecord
from connserver.cluster.findings import ROLLBACK_ADVICE, Finding, unaccepted
from connserver.errors import ClusterError

UNCHANGED: Final = "; nothing was changed"
"""The end of the message of an error that left all groups as they were."""

YES: Final = "--yes"
ALLOW_HARM: Final = "--allow-harm"
NEEDS_CONSENT: Final = {YES: "This deletion needs your consent", ALLOW_HARM: "This harm needs your consent"}

MAX_PRINTED_NAMES: Final = 20


class ConsentMissing(ClusterError):
    """A change needs the operation's `arguments` to be true. The console offers a checkbox for each."""

    def __init__(self, message: str, arguments: Sequence[str]) -> None:
        super().__init__(message)
        self.arguments = arguments


class Harm(AdminRecord):
    """A harmful `Finding` as operators see it. `text` has the count, the remedy and an example."""

    text: str
    count: int
    affected: tuple[str, ...]

    def __str__(self) -> str:
        names = ", ".join(self.affected[:MAX_PRINTED_NAMES])
        if len(self.affected) > MAX_PRINTED_NAMES:
            names += " and more, which --json lists"
        return f"{self.text}\n  Affected: {names}." if names else self.text


@dataclass(frozen=True, slots=True)
class Risks:
    """The findings that an operator must know before the first group switches."""

    findings: Sequence[Finding] = ()
    is_rollback: bool = False

    def missing_flags(self, *, yes: bool = False, allow_harm: bool = False) -> list[str]:
        """Return the flags that the change needs besides these."""
        missing = unaccepted(self.findings, deletion=yes, harm=allow_harm)
        needed = {YES if each.severity == "deletion" else ALLOW_HARM for each in missing}
        return [flag for flag in (YES, ALLOW_HARM) if flag in needed]

    def describe_losses(self) -> list[str]:
        """Return a sentence for each finding that needs consent."""
        losses = [str(Harm(str(each), each.count, each.affected)) for each in unaccepted(self.findings)]
        if self.is_rollback and unaccepted(self.findings, deletion=True):
            losses.append(ROLLBACK_ADVICE)
        return losses

    def verdict(self) -> str:
        """Complete a sentence whose subject is the change."""
        flags = self.missing_flags()
        effects = " and ".join("deletes stored data" if flag == YES else "harms live data" for flag in flags)
        return f"{effects}, and needs confirmation or {' '.join(flags)}" if flags else "is possible"


Approve: TypeAlias = Callable[[Risks], None]
"""Consents to all of the risks by returning, or cancels the change by raising."""


def require_consent(risks: Risks, *, yes: bool = False, allow_harm: bool = False) -> None:
    """Approve a change when nobody can be asked. Raises ConsentMissing."""
    if flags := risks.missing_flags(yes=yes, allow_harm=allow_harm):
        needs = ". ".join(NEEDS_CONSENT[flag] for flag in flags)
        arguments = ["yes" if flag == YES else "allow_harm" for flag in flags]
        raise ConsentMissing(f"{' '.join(risks.describe_losses())} {needs}{UNCHANGED}", arguments)
