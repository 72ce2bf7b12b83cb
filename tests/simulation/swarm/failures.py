"""How an oracle ends a run."""

from __future__ import annotations


class Failure(BaseException):
    """`rule` is the same for all runs that fail in the same way, which shrinking relies on.

    It is no `Exception`, so that the code under test does not handle it.
    """

    def __init__(self, rule: str, details: object = "") -> None:
        super().__init__(f"{rule}: {str(details)[:3000]}")
        self.rule = rule


def require(condition: object, rule: str, *details: object) -> None:
    if not condition:
        raise Failure(rule, ", ".join(map(str, details)))
