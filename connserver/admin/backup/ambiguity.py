"""The refusal of a `--before` that could mean several marks. A terminal turns it into a question."""

from __future__ import annotations

from msgspec import Struct

from connserver.errors import ClusterError


class Ambiguity(Struct, frozen=True):
    """`candidates` has the description of each mark by its name, oldest first."""

    reason: str
    candidates: dict[str, str]

    @property
    def lines(self) -> list[str]:
        """The candidates as `backup list` prints them."""
        return [f"{name}  {description}" for name, description in self.candidates.items()]


class AmbiguousMark(ClusterError):
    """Raised before anything has changed, so the command can be repeated with a mark's name."""

    def __init__(self, ambiguity: Ambiguity) -> None:
        heading = f"{ambiguity.reason}. Choose the first update to take back, and pass it as --before NAME:"
        super().__init__("\n  ".join([heading, *ambiguity.lines]))
        self.ambiguity = ambiguity
