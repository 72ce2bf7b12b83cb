"""Three supervisors tell a webhook once that the sending machine has died, and once that it is back."""

from __future__ import annotations

import pytest

from tests.failures import nodes
from tests.support.cluster import wait_for
from tests.support.webhook import SETTINGS, TOKEN, mock_webhook

pytestmark = [pytest.mark.integration, pytest.mark.slow]


def sender(world: nodes.World) -> str:
    processes = (world.status() or {}).get("processes", ())
    return next(
        (row["node"] for row in processes if (row["state"], row["endpoint"]) == ("ready", "sender")), ""
    )


@pytest.mark.timeout(600)
def test_the_sender_dies_and_returns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nodes, "possible", lambda: False)  # a network namespace would hide the webhook
    with mock_webhook() as webhook, nodes.new_world(groups=1, more=SETTINGS) as world:
        world.up()
        wait_for("the alert about the missing file", lambda: "notifier-failed" in str(world.status()), 60)
        webhook.write_files(world.folder)
        victim = wait_for("a sender", lambda: sender(world), 60)

        def messages() -> list[str]:
            return [line for each in webhook.headlines for line in each.split("; ") if "node-dead" in line]

        world.nodes[victim].kill()
        wait_for("the first message", messages, 240)
        world.up()
        wait_for("the second message", lambda: messages()[1:], 240)
        assert messages() == [f"{word} node-dead (node:{victim})" for word in ("CRITICAL", "RESOLVED")]
        assert webhook.heartbeats and TOKEN not in str(world.status())
        files = [file for file in world.folder.glob("n?/**/*") if file.suffix in (".log", ".json")]
        assert files and not any(TOKEN.encode() in file.read_bytes() for file in files)
