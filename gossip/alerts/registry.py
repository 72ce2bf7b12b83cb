"""Declares every alert, and tracks the active ones with their start times. No I/O.

An alert is a problem that an operator should act on. Invariant: it is a state rather than an event, and
clears by itself when its cause does.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final, get_args

from msgspec import Struct

from connserver.cluster.messages import AlertRecord, OperationRecord
from connserver.cluster.states import AlertName, CriticalAlertName, SeverityName, WarningAlertName

WARNING: Final = "warning"
CRITICAL: Final = "critical"


SEVERITIES: Final[dict[AlertName, SeverityName]] = {
    **dict.fromkeys(get_args(CriticalAlertName), CRITICAL),
    **dict.fromkeys(get_args(WarningAlertName), WARNING),
}
"""All alerts by name. docs/reference/alerts.md says when each begins."""

AFTER_S: Final[dict[AlertName, float]] = {
    "game-down": 10.0,
    "archive-incomplete": 3.0,
    "archive-failover": 20.0,
    "checkpoint-failed": 30.0,  # the second attempt can use the space of the previous checkpoint
    "node-stopped": 600.0,
    "memory-low": 30.0,
    "clock-off": 10.0,
    "copies-behind": 30.0,
    "replica-unknown": 20.0,
    "log-full": 3.0,  # a primary with a full disk first tries to hand over
    "gateway-refuses": 3.0,  # processes whose supervisor was killed need a moment to exit
    "group-starting": 10.0,
    "settings-wait": 10.0,
    "operation-blocked": 30.0,
    "storage-lagging": 3.0,  # the archiver of a former primary notices the next one before its worker does
    "group-moving": 300.0,
    "sql-stale": 60.0,  # another machine takes over within 50 s
}
"""How long a cause must last before it raises an alert, so that a graceful restart does not. The default is
0."""
EXPECTED_S: Final = 60.0
"""The delay of an alert whose cause is a normal part of an operation in progress."""


class Alert(Struct, frozen=True):
    """One problem. `about` is its subject, such as `node:n1`. `text` says what is wrong and what to do, and
    must not contain numbers that keep changing."""

    name: AlertName
    about: str
    text: str

    @property
    def severity(self) -> SeverityName:
        return SEVERITIES[self.name]


def _delay_s(alert: Alert, operations: Collection[OperationRecord]) -> float:
    """Return how long the cause of an alert must last. Two operations cause one by design: a node is added
    before it starts, and an archive that is being moved accepts no writes."""
    is_expected = any(
        (each.kind, alert.name, alert.about) == ("add", "node-dead", f"node:{each.subject}")
        or (each.kind, alert.name) == ("relocate", "storage-down")
        for each in operations
    )
    return EXPECTED_S if is_expected else AFTER_S.get(alert.name, 0.0)


class ActiveAlerts:
    """The active alerts and when they started. `is_waiting` is set while any cause is within its delay."""

    def __init__(self) -> None:
        self.is_waiting = False
        self._since: dict[Alert, float] = {}
        self._causes: dict[tuple[str, str], float] = {}
        """When each cause started. Its text may have changed since."""

    def update(
        self, alerts: Iterable[Alert], now: float, operations: Collection[OperationRecord] = ()
    ) -> tuple[list[Alert], list[Alert]]:
        """Replace the active alerts. Returns the new ones and the cleared ones."""
        current = dict.fromkeys(alerts)
        causes = dict.fromkeys((alert.name, alert.about) for alert in current)
        self._causes = {cause: self._causes.get(cause, now) for cause in causes}
        present = {
            alert: None
            for alert in current
            if now - self._causes[alert.name, alert.about] >= _delay_s(alert, operations)
        }
        self.is_waiting = len(present) < len(current)
        new = [alert for alert in present if alert not in self._since]
        over = [alert for alert in self._since if alert not in present]
        for alert in over:
            del self._since[alert]
        for alert in new:
            self._since[alert] = now
        return new, over

    def records(self, wall_ms: int, now: float) -> list[AlertRecord]:
        """The alerts for the node record. `wall_ms` is the Unix time at `now`."""
        return [
            AlertRecord(
                wall_ms - round((now - since) * 1000), alert.severity, alert.text, alert.about, alert.name
            )
            for alert, since in self._since.items()
        ]
