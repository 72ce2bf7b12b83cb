"""What the running plugins declare about their kinds and payments, as the history and undo need it."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from partition.objects.kinds import DETAILS, USER
from partition.objects.masking import Masking

if TYPE_CHECKING:
    from connserver.admin.client import Admin


@dataclass(slots=True)
class Declarations:
    """The declarations of all groups.

    `kinds` has the `schema`, `defaults` and `undo` policy of each kind. `payment_handlers` names the methods
    and HTTP routes that begin a payment. `outdated_groups` run a release that reports only schemas and
    defaults.
    """

    kinds: dict[str, dict[str, Any]] = field(default_factory=dict)
    user_kinds: set[str] = field(default_factory=lambda: {USER})
    payment_handlers: set[str] = field(default_factory=set)
    masking: Masking = field(default_factory=Masking)
    outdated_groups: list[int] = field(default_factory=list)

    @classmethod
    def read(cls, cluster: Admin) -> Declarations:
        """Ask the primary of every group, because groups can run different plugins."""
        merged = cls()
        for group in cluster.groups:
            kinds = cluster.ask("worker.kinds", group=group, details=True)
            details = kinds.pop(DETAILS, None)
            merged.kinds |= kinds
            if details is None:
                merged.outdated_groups.append(group)
                continue
            merged.user_kinds.add(details["user"])
            merged.payment_handlers.update(details["payments"])
            merged.masking.declared.update(details["declared"])
            for kind, names in details["sensitive"].items():
                merged.masking.sensitive[kind] = sorted({*names, *merged.masking.sensitive.get(kind, ())})
        return merged

    def undo_policy(self, kind: str) -> str:
        """Return the `undo` option of a kind."""
        return str(self.kinds.get(kind, {}).get("undo", "reverse"))
