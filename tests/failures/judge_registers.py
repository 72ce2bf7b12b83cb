"""Checks registers: the history of each must be linearizable."""

from __future__ import annotations

from math import inf

from tests.failures import linearizable
from tests.failures.judge_objects import AddError
from tests.failures.linearizable import Operation, Outcome
from tests.failures.reading import History, RequestRecord


def check(clients: list[History], auditors: list[History], add_error: AddError) -> None:
    """Check each register by itself: together they are linearizable if each of them is."""
    registers: dict[str, list[Operation]] = {}
    for history in (*clients, *auditors):
        for asked in history.of("cell.read", "cell.write", "cell.swap"):
            parsed = operation(asked)
            if parsed is not None:
                registers.setdefault(str(asked.fields["cell"]), []).append(parsed)
    for name, operations in sorted(registers.items()):
        result = linearizable.check(operations)
        if result.outcome is Outcome.UNDECIDED:
            add_error(
                "weak",
                f"register {name}: too many operations at once to decide whether they are linearizable",
            )
        elif result.at is not None:
            add_error(
                "impossible", f"register {name}: {result.at} when it could only be {result.possible[:5]}"
            )


def operation(asked: RequestRecord) -> Operation | None:
    """Convert a request for the linearizability checker. Return None if it had no effect and reveals
    nothing.
    """
    if asked.refused or (asked.unknown and asked.msg == "cell.read"):
        return None
    ended = asked.ended if asked.acked else inf
    if asked.msg == "cell.read":
        return linearizable.read(asked.begun, ended, asked.number())
    item = int(asked.fields["item"])
    if asked.msg == "cell.write":
        return linearizable.write(asked.begun, ended, item)
    expected = int(asked.fields["expected"])
    observed = None
    if asked.acked:  # the reply has the value afterwards, and all values differ
        observed = expected if asked.number() == item else asked.number()
    return linearizable.cas(asked.begun, ended, expected, item, observed)
