"""A stopping gateway waits for its answers, but not for clients that leave their side open."""

import asyncio
from functools import partial
from math import inf
from unittest.mock import Mock

from gateway import server


def test_a_drain_ends_once_everything_is_sent(monkeypatch):
    monkeypatch.setattr(server, "LINGER_S", 0.0)
    idle, waiting = Mock(has_sent_all=True), Mock(has_sent_all=False)

    async def stop():
        gateway = Mock(loop=asyncio.get_running_loop(), clients={1: idle, 2: waiting}, _drain_s=inf)
        gateway._has_sent_all = partial(server.Gateway._has_sent_all, gateway)
        drain = asyncio.create_task(server.Gateway.drain(gateway))
        await asyncio.sleep(0)
        assert not waiting.abort.called
        waiting.has_sent_all = True
        await asyncio.wait_for(drain, 30)

    asyncio.run(stop())
    assert idle.abort.called
