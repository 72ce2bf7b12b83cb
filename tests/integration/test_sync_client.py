"""The blocking client, in threads and after a fork."""

from __future__ import annotations

import os
import threading

import pytest

from connserver.client import ClientError, SyncClient, Unreachable
from tests.support.cluster import Cluster, wait_for

pytestmark = pytest.mark.integration


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")  # the client has a thread
def test_calls_from_threads_and_after_a_fork(cluster: Cluster) -> None:
    wait_for("a call to succeed", cluster.serves)
    gateways = [f"{host}:{port}" for host, port in cluster.gateways]
    results: list[object] = []
    with SyncClient(*gateways, user="view") as game:
        threads = [
            threading.Thread(target=lambda: results.append(game.call("ping", text="hi")["text"]))
            for _ in range(5)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert results == ["hi"] * 5
        with pytest.raises(ClientError, match="unknown_method"):
            game.call("nothing.such")
        child = os.fork()
        if not child:
            os._exit(game.call("ping", text="child") != {"text": "child"})
        assert os.waitpid(child, 0)[1] == 0
        game.close()
        assert game.call("ping", text="again") == {"text": "again"}


def test_connecting_fails_when_no_gateway_listens() -> None:
    with SyncClient("127.0.0.1:1", timeout_s=0.2) as game, pytest.raises((Unreachable, TimeoutError)):
        game.call("ping")
