"""Tests the URLs under `[alerts]`."""

from __future__ import annotations

from connserver.admin.client import Admin
from connserver.admin.notifier.webhooks import URGENT, Message, Webhook, send_heartbeat
from connserver.admin.operations import Effect, operation
from connserver.admin.roles import OPERATOR
from connserver.cluster.admin_api.base import AdminRecord
from connserver.errors import ClusterError


class SentTest(AdminRecord):
    """The service that has accepted the test message or "", and whether a heartbeat was sent."""

    webhook: str
    heartbeat: bool


@operation("alert.test", OPERATOR, Effect.CHANGES, in_console=False)
def send_test(admin: Admin) -> SentTest:
    """Send a message and a heartbeat from this process. The cluster need not be running."""
    settings = admin.config.alerts
    if not settings.files:
        raise ClusterError(f"{admin.config.file.name} has no webhook; set webhook_file under [alerts]")
    if webhook := settings.webhook_file and Webhook(settings.webhook_file):
        webhook.post(Message(admin.config.cluster.name, ["TEST: critical alerts arrive like this."], URGENT))
    if settings.heartbeat_file:
        send_heartbeat(settings.heartbeat_file)
    return SentTest(webhook.service if webhook else "", bool(settings.heartbeat_file))
