"""The values of `@plugin.kind(fixed=…)`, and the form in which a cluster remembers them."""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from typing import Any, Final

NEEDED_BY: Final = "cs.needed_by"
"""Names a kind that must not run without this one's objects, and the part's option that declares this one."""
REMOVAL_HARMS: Final = {
    "mailer": "its stored objects ({kind}) would miss changes and deletions of {owner}",
    "stores": "`verify` would deliver their purchases ({kind}) again",
}
"""Why each of those options must stay."""


class ChangeableOption(ABC):
    """A fixed option that allows some changes, such as a schedule that differs only in the future."""

    @abstractmethod
    def stored(self) -> Any:
        """Return the option as a JSON value."""

    @abstractmethod
    def objection(self, stored: Any, now: float) -> str:
        """Return why this value cannot replace the `stored` one and what to do instead, or "" if it can."""


def option_text(value: Any) -> str:
    """Return an option as canonical JSON. Raises `TypeError` or `ValueError` if JSON cannot express it."""
    return json.dumps(value.stored() if isinstance(value, ChangeableOption) else value, sort_keys=True)
