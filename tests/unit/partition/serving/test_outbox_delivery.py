"""A primary reports the groups that do not answer it."""

from __future__ import annotations

from unittest.mock import MagicMock, patch

from connserver.cluster.codec import encode
from connserver.cluster.messages import RouteEntry, StreamOpened
from partition.serving.outbox_delivery import SILENT_S, OutboxDelivery
from tests.support.gateway_harness import VirtualLoop


def test_a_group_is_missing_while_its_primary_is_silent() -> None:
    loop, unused = VirtualLoop(), MagicMock()
    route = RouteEntry(1, 0, 1, 1, 0, 7, "n2", "", [], "ready", "")
    delivery = OutboxDelivery(loop, unused, 0, 1, lambda group: route, unused, unused, unused, unused)
    with patch("connserver.transport.channels.connect") as connect:
        delivery.open(1)
    receive = connect.call_args.args[4]
    for _ in ("opening", "open"):
        assert delivery.missing == []
        loop.run(SILENT_S + 0.1)
        assert delivery.missing == [1]
        receive(encode(StreamOpened(7)))
