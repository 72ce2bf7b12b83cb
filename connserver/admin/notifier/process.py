"""A host's `notifier` process: polls the status, and sends messages and heartbeats as `[alerts]` says.

The files with the URLs are read for each use, so replacing one needs no restart.
"""

from __future__ import annotations

from contextlib import suppress
from http import HTTPStatus
from math import inf
from pathlib import Path
from typing import Final

import msgspec

from connserver import telemetry
from connserver.admin.client import Admin
from connserver.admin.copies import is_copy
from connserver.admin.notifier.machine import POLL_INTERVAL_S, Change, Notifier, is_served
from connserver.admin.notifier.webhooks import NotDelivered, Webhook, compose, send_heartbeat
from connserver.cluster.admin_api.status import Alert, GetStatus, ReportNotifier, Status
from connserver.cluster.messages import Notice, NotifierReport
from connserver.errors import ClusterError
from connserver.runtime.periodic_job import run_periodically
from connserver.runtime.process import ProcessOptions, run_spawned
from connserver.util.files import replacing

NOTICES_FILE: Final = "notices.json"
"""Preserves the notices while the whole cluster is down."""
REPLY_TIMEOUT_S: Final = 3.0
HEARTBEAT_INTERVAL_S: Final = 60.0
HEARTBEAT_ATTEMPTS: Final = 3
"""This many failed heartbeats in a row raise the alert."""
NO_GOSSIP: Final = Alert(
    since="",
    severity="critical",
    text="No gossip process responds, so the game is not served. See `cs-cluster logs`.",
    about="cluster",
    name="node-failed",
)
"""Sent by a host that runs all nodes. In a larger cluster, the other hosts report its node as dead."""

log = telemetry.get_logger(__name__)


class NotifierJob:
    """See `PeriodicJob`."""

    stall_s = 120.0
    problem_code = ""
    stall_problem = "The notifier hangs, so this machine sends no alerts. Check its disk."

    def __init__(self, admin: Admin) -> None:
        self._admin = admin
        self._config = admin.config
        self._now = admin.clock.monotonic
        self._file = admin.locations.cluster_dir / NOTICES_FILE
        self._is_copy = is_copy(admin.config)
        self._stored: list[Notice] = []
        with suppress(OSError, msgspec.DecodeError):  # active alerts are then announced again
            self._stored = msgspec.json.decode(self._file.read_bytes(), type=list[Notice])
        self._notifier = Notifier(self._config.host_nodes[0].name, self._stored, self._now())
        self._heartbeat_at = -inf
        self._missed_heartbeats = 0
        self._webhook_error = self._heartbeat_error = self.last_success = self.problem = ""

    def run(self, now: float, *, retry_now: bool) -> None:
        """Poll once, and send what is due."""
        if self._is_copy:
            self.last_success = "off in a copy"
            return
        if retry_now:
            self._notifier.retry_at = self._heartbeat_at = -inf
        settings = self._config.alerts
        status, reports = self._exchange()
        error = ""
        if settings.webhook_file:
            error = self._notify(settings.webhook_file, status, reports)
        # A broken webhook cannot report itself, but the missing heartbeat does.
        is_healthy = status is not None and is_served(status) and not error
        if settings.heartbeat_file and is_healthy:
            self._send_heartbeat(settings.heartbeat_file)
        self.last_success = "sender" if self._notifier.is_sender else ""
        self.problem = f"Alerts are not delivered: {error}." if error else self._heartbeat_error

    def _exchange(self) -> tuple[Status | None, list[NotifierReport]]:
        """Publish this notifier's report through the first gossip process of the host that answers."""
        for node in self._config.host_nodes:
            with suppress(ClusterError), self._admin.on_node(node.name) as admin:
                others = admin.call(ReportNotifier(self._notifier.report), timeout_s=REPLY_TIMEOUT_S)
                return admin.call(GetStatus(), timeout_s=REPLY_TIMEOUT_S), others.reports
        return None, []

    def _notify(self, file: Path, status: Status | None, reports: list[NotifierReport]) -> str:
        """Send a message if one is due. Returns why the webhook does not work, or ""."""
        notifier = self._notifier
        now = self._now()
        published = notifier.report
        webhook = None
        file_error = ""
        try:
            webhook = Webhook(file)
        except NotDelivered as error:
            file_error = str(error)
        is_only_host = self._config.host_nodes == self._config.nodes
        alerts: list[Alert] = []
        if status is not None:
            alerts += status.alerts
        elif is_only_host:
            alerts.append(NO_GOSSIP)
        knows_alerts = status is not None or is_only_host
        notifier.elect(reports, now, is_able=webhook is not None and knows_alerts)
        notifier.observe(alerts, status, now)
        if webhook is not None:
            changes = notifier.due(now)
            if changes:
                self._post(webhook, changes)
        if notifier.report != published:
            self._exchange()  # at once, or a successor would repeat the message if this host died now
        self._store(notifier.report.notices)
        if file_error:
            return file_error
        return self._webhook_error if notifier.failures else ""

    def _post(self, webhook: Webhook, changes: list[Change]) -> None:
        try:
            webhook.post(compose(self._config.cluster.name, changes))
        except NotDelivered as error:
            log.warning("notifier.failed", reason=str(error))
            self._webhook_error = str(error)
            self._notifier.failed(error.retry_after_s, self._now())
        else:
            log.info("notifier.sent", alerts=" ".join(change.notice.name for change in changes))
            self._notifier.delivered(changes, self._now())

    def _store(self, notices: list[Notice]) -> None:
        if notices != self._stored:
            with suppress(OSError):  # a full disk must not stop the messages about it
                with replacing(self._file, sync=False) as stream:
                    stream.write(msgspec.json.encode(notices))
                self._stored = notices

    def _send_heartbeat(self, file: Path) -> None:
        if self._now() < self._heartbeat_at:
            return
        self._heartbeat_at = self._now() + HEARTBEAT_INTERVAL_S
        try:
            send_heartbeat(file)
        except NotDelivered as error:
            if error.status != HTTPStatus.TOO_MANY_REQUESTS:  # then those of other machines have arrived
                log.warning("notifier.failed", reason=str(error))
                self._missed_heartbeats += 1
                if self._missed_heartbeats >= HEARTBEAT_ATTEMPTS:
                    self._heartbeat_error = f"Heartbeats are not delivered: {error}."
        else:
            self._missed_heartbeats = 0
            self._heartbeat_error = ""


def main(options: ProcessOptions) -> int:
    """Run until the supervisor stops this process; returns the exit status."""
    job = NotifierJob(Admin(options.config, options.locations, lazy=True))
    return run_periodically(options, job, POLL_INTERVAL_S)


if __name__ == "__main__":
    run_spawned(main)
