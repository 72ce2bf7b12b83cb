"""Decides which host tells the webhook about which alerts, and when. No I/O; times are monotonic seconds.

*Notices* record what the webhook has been told, and a message is their difference from the current alerts.
Every host's notifier follows both, and gossip spreads the notices, so any of them can continue for another.

The live notifier with the lowest *ticket* sends. One that starts, or fails to deliver, draws a ticket above
all others. That needs no quorum, so each side of a network partition has a sender.

Invariants:

* A notice changes only after its message was delivered. A crash can repeat a message, but not skip one.
* Flapping postpones the end of an alert, never its beginning.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from math import inf
from typing import Final, NamedTuple

from msgspec import Struct

from connserver.cluster.admin_api.status import Alert, Status
from connserver.cluster.messages import Notice, NotifierReport
from connserver.cluster.states import LIVING
from connserver.util.backoff import Backoff

POLL_INTERVAL_S: Final = 5.0
CRITICAL_AFTER_S: Final = 15.0
WARNING_AFTER_S: Final = 60.0
PLANNED_AFTER_S: Final = 180.0
"""Replaces both delays while an operator starts or stops machines, which takes a command on each."""
END_AFTER_S: Final = Backoff(60.0, 3_600.0)
"""How long an alert must be gone. Each of its ends within FLAP_WINDOW_S counts."""
FLAP_WINDOW_S: Final = 6 * 3_600.0
MESSAGE_GAP_S: Final = 30.0
WARNING_GAP_S: Final = 600.0
"""Warnings alone cannot use up the 250 messages a day of ntfy.sh, which would block critical alerts."""
RETRY_S: Final = Backoff(10.0, 300.0)

Key = tuple[str, str]
"""The name and subject of an alert. Its text may change."""


class Change(NamedTuple):
    """The news about the alerts of one name, and the notice that holds once it is delivered."""

    begun: list[Alert]
    ended: list[str]
    notice: Notice


class _Cause(Struct):
    """An alert that is not announced yet. It is due when `progress` reaches 1, even with interruptions."""

    alert: Alert
    progress: float


def is_served(status: Status) -> bool:
    """Whether all groups have a primary that can write, and a gateway runs."""
    if any(alert.name == "log-full" for alert in status.alerts):
        return False
    return bool(status.gateways) and all(group.state == "ready" for group in status.groups)


class Notifier:
    """One host's notifier. After `elect` and `observe`, send what is `due`, and report the outcome."""

    def __init__(self, node: str, notices: Iterable[Notice], now: float) -> None:
        self.notices = {notice.name: notice for notice in notices}
        self.is_sender = False
        self.failures = 0
        """Failed deliveries in a row. A delivery by any host resets it."""
        self.retry_at = -inf
        self._node = node
        self._ticket = 0
        """0 while this notifier cannot send, and so takes no part in the election."""
        self._last_ticket = 0
        """The highest ticket of any notifier at the last poll."""
        self._was_able = self._was_first = False
        """As of the previous poll."""
        self._is_outage = False
        """Whether no host can deliver messages."""
        self._causes: dict[Key, _Cause] = {}
        self._seen_at: dict[Key, float] = {}
        """When each announced or pending alert last counted as present."""
        self._ends: list[tuple[float, Key]] = []
        """When which alert was reported as resolved, within FLAP_WINDOW_S."""
        self._observed_at = now
        self._starting_until = now + PLANNED_AFTER_S
        """Until then, alerts are attributed to the cluster's start; -inf once it has been healthy."""
        self._sent_at = self._warned_at = -inf
        """When any host last delivered a message, and one about a warning."""

    @property
    def report(self) -> NotifierReport:
        """What the other notifiers need to know."""
        return NotifierReport(self._node, self._ticket, bool(self.failures), [*self.notices.values()])

    def elect(self, reports: Sequence[NotifierReport], now: float, *, is_able: bool) -> None:
        """Learn what the others have sent, and decide whether this notifier is the sender.

        Drawing a ticket and taking over each wait for a second poll. A node that has just started or
        reconnected may not have the others' records yet, and would repeat their messages.
        """
        self._adopt((notice for report in reports for notice in report.notices), now)
        others = [report for report in reports if report.ticket and report.node != self._node]
        self._last_ticket = max([self._ticket, *(report.ticket for report in others)])
        if not (is_able and self._was_able):
            self._ticket = 0
        elif not self._ticket:
            self._ticket = self._last_ticket + 1
        rank = self._ticket, self._node
        is_first = self._ticket > 0 and all(rank < (report.ticket, report.node) for report in others)
        self.is_sender = is_first and self._was_first
        self._was_able = is_able
        self._was_first = is_first
        self._is_outage = all(report.is_failing for report in others) and bool(self.failures)

    def observe(self, alerts: Iterable[Alert], status: Status | None, now: float) -> None:
        """Follow the current alerts. `status` is None if no gossip process of this host answers."""
        elapsed_s = min(now - self._observed_at, 2 * POLL_INTERVAL_S)
        self._observed_at = now
        if status and is_served(status) and all(node.state == "alive" for node in status.nodes):
            self._starting_until = -inf
        is_starting = now < self._starting_until
        is_planned = is_starting or (status is not None and _is_stopping(status))
        announced = {(name, subject) for name, notice in self.notices.items() for subject in notice.subjects}
        for key, alert in {(alert.name, alert.about): alert for alert in alerts}.items():
            if alert.name == "notifier-failed" and self.failures:
                continue  # it could only be delivered once it is over
            self._seen_at[key] = now
            progress = 0.0
            if key in self._causes:
                progress = self._causes[key].progress + elapsed_s / _delay_s(alert, is_planned=is_planned)
            self._causes[key] = _Cause(alert, progress)
        # An announced alert counts as present while its subject cannot be observed.
        hidden = None if is_starting else _hidden_subjects(status)
        self._seen_at |= {key: now for key in announced if hidden is None or key[1] in hidden}
        self._forget(announced, now)

    def due(self, now: float) -> list[Change]:
        """Return the contents of the message to send now, if any."""
        changes = self._changes(now)
        if not changes:
            self.failures = 0  # another host has delivered them
        if not self.is_sender or now < max(self.retry_at, self._sent_at + MESSAGE_GAP_S):
            return []
        is_urgent = any(change.notice.severity == "critical" for change in changes)
        return changes if is_urgent or now >= self._warned_at + WARNING_GAP_S else []

    def delivered(self, changes: Iterable[Change], now: float) -> None:
        """Record that the webhook has accepted a message."""
        self._adopt((change.notice for change in changes), now)

    def failed(self, retry_after_s: float, now: float) -> None:
        """Let another host try, unless the service has asked to wait, which applies to all of them."""
        self.failures += 1
        self.retry_at = now + max(retry_after_s, RETRY_S.delay(self.failures))
        if not retry_after_s:
            self._ticket = self._last_ticket + 1

    def _forget(self, announced: set[Key], now: float) -> None:
        """Drop what is over. An alert that has ended while its message had to wait is still reported."""
        owes_message = self.is_sender or self._is_outage
        for key, cause in list(self._causes.items()):
            is_recent = now - self._seen_at[key] < END_AFTER_S.first
            is_owed = owes_message and cause.progress >= 1
            if key in announced or not (is_recent or is_owed):
                del self._causes[key]
        self._seen_at = {key: self._seen_at.get(key, now) for key in (*announced, *self._causes)}
        self._ends = [(at, key) for at, key in self._ends if now - at < FLAP_WINDOW_S]

    def _changes(self, now: float) -> list[Change]:
        due = [cause.alert for cause in self._causes.values() if cause.progress >= 1]
        flaps = Counter(key for _, key in self._ends)
        over = {key for key, at in self._seen_at.items() if now - at >= END_AFTER_S.delay(flaps[key] + 1)}
        blank: dict[str, Notice] = {alert.name: Notice(alert.name, 0, alert.severity, []) for alert in due}
        changes = []
        for name, old in (blank | self.notices).items():
            begun = [alert for alert in due if alert.name == name]
            ended = [subject for subject in old.subjects if (name, subject) in over]
            if begun or ended:
                subjects = sorted({*old.subjects, *(alert.about for alert in begun)} - {*ended})
                severity = blank.get(name, old).severity
                changes.append(Change(begun, ended, Notice(name, old.version + 1, severity, subjects)))
        return changes

    def _adopt(self, notices: Iterable[Notice], now: float) -> None:
        """Store the newer notices. Whichever host has sent them, they count against the limits."""
        for new in notices:
            old = self.notices.get(new.name, Notice(new.name, 0, new.severity, []))
            if (new.version, new.subjects) > (old.version, old.subjects):
                self.notices[new.name] = new
                self._ends += [(now, (new.name, subject)) for subject in {*old.subjects} - {*new.subjects}]
                self._sent_at = now
                self.failures = 0
                if new.severity != "critical":
                    self._warned_at = now


def _delay_s(alert: Alert, *, is_planned: bool) -> float:
    """How long an alert must last before it is announced."""
    if is_planned:
        return PLANNED_AFTER_S
    return CRITICAL_AFTER_S if alert.severity == "critical" else WARNING_AFTER_S


def _is_stopping(status: Status) -> bool:
    """Whether a node was shut down in the last minutes, and none has died."""
    names = {alert.name for alert in status.alerts}
    return any(node.state == "stopped" for node in status.nodes) and not names & {"node-stopped", "node-dead"}


def _hidden_subjects(status: Status | None) -> set[str] | None:
    """The subjects whose alerts vanish without being resolved, like a dead node's full disk; None: all."""
    if status is None or any(node.state == "unreachable" for node in status.nodes):
        return None
    down = {node.name for node in status.nodes if node.state not in LIVING}
    return {
        *(f"node:{name}" for name in down),
        *(f"process:{process.name}" for process in status.processes if process.node in down),
        *(f"group:{group.id}" for group in status.groups if group.state != "ready"),
    }
