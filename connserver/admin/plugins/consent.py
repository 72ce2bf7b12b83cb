"""Decides which consent a plugin change needs, for commands, the console and `dev` alike.

A deletion needs `yes`, and harm needs `allow_harm`. Either accepts the reset of a transient field.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias

from connserver.cluster.admin_api.base import AdminRecord
from connserver.errors import ClusterError
from connserver.plugin.impacts import ROLLBACK_ADVICE
from connserver.plugin.reset_fields import ResetField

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
    """A harmful `Impact` as operators see it. `text` has the count, the remedy and an example."""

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
    """What an operator must know before the first group switches.

    `doubts` are invisible values and the like. Only somebody at a terminal is asked about these.
    """

    deletes: Sequence[str] = ()
    resets: Sequence[ResetField] = ()
    harms: Sequence[Harm] = ()
    client_breaks: Sequence[str] = ()
    doubts: Sequence[str] = ()
    is_rollback: bool = False

    def missing_flags(self, *, yes: bool = False, allow_harm: bool = False) -> list[str]:
        """Return the flags that the change needs besides these."""
        flags = []
        if self.deletes and not yes:
            flags.append(YES)
        resets_kept_field = any(not reset.is_removed for reset in self.resets)
        has_unaccepted_reset = resets_kept_field and not yes
        if (self.harms or has_unaccepted_reset) and not allow_harm:
            flags.append(ALLOW_HARM)
        return flags

    def describe_losses(self) -> list[str]:
        """Return a sentence for each reset, deletion and harm."""
        losses = [*(f"{reset.text}." for reset in self.resets), *self.deletes, *map(str, self.harms)]
        if self.is_rollback and self.harms:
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
