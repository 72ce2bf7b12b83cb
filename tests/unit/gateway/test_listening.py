"""The socket on which a gateway listens."""

from __future__ import annotations

import socket

import pytest

from connserver import system
from connserver.config import Endpoint
from gateway.listening import NOTSENT_LOWAT_BYTES, listen
from tests.suites import NOT_APPLICABLE


@pytest.mark.skipif(not system.LINUX, reason=f"{NOT_APPLICABLE}these options are Linux's")
def test_clients_inherit_the_options_of_the_listening_socket() -> None:
    with listen(Endpoint("127.0.0.1", 0), 30_000) as door:
        door.listen()
        with socket.create_connection(door.getsockname()), door.accept()[0] as client:
            names = (
                socket.TCP_NODELAY,
                getattr(socket, "TCP_USER_TIMEOUT", 18),
                getattr(socket, "TCP_NOTSENT_LOWAT", 25),
            )
            options = [client.getsockopt(socket.IPPROTO_TCP, name) for name in names]
            assert options == [1, 60_000, NOTSENT_LOWAT_BYTES]
