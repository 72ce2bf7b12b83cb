"""A DNS server for tests, which can be slow or silent.

    with new_world() as world, named(world) as names:   # hosts are n1.test and so on
        world.up()
        names.delay_s = 0.1                             # from now on; None: no answers at all
        names.names["n1.test"] = ["10.0.0.9"]           # another address
        print(names.asked)                              # {"n1.test": 12}: queries, each for one family

It needs network namespaces (`tests.support.network.possible`).
"""

from __future__ import annotations

import contextlib
import socket
import struct
import threading
from collections import Counter
from collections.abc import Iterator
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final, Self

if TYPE_CHECKING:
    from tests.failures.nodes import World

PORT: Final = 53
TTL_S: Final = 1
TYPES: Final = {1: 4, 28: 6}
"""The types of query, A and AAAA, with the version of IP that they ask for."""


class NameServer:
    """A DNS server at `address` that resolves `names`, a map from name to IP addresses. Other names do not
    exist.
    """

    def __init__(self, address: str, names: dict[str, list[str]], delay_s: float | None = 0) -> None:
        self.names = names
        self.delay_s = delay_s
        self.asked: Counter[str] = Counter()
        self._socket = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind((address, PORT))
        self._thread = threading.Thread(target=self._serve, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *exception: object) -> None:
        with contextlib.suppress(OSError):  # it has no peer; this only ends recvfrom
            self._socket.shutdown(socket.SHUT_RDWR)
        self._thread.join()
        self._socket.close()

    def _serve(self) -> None:
        while True:
            query, client = self._socket.recvfrom(512)
            if not client:
                return
            name, kind, end = _question(query)
            self.asked[name] += 1
            if self.delay_s is not None:
                answer = self._answer(query[:end], name, kind)
                later = threading.Timer(self.delay_s, self._send, (answer, client))
                later.daemon = True
                later.start()

    def _send(self, answer: bytes, client: tuple[str, int]) -> None:
        with contextlib.suppress(OSError):  # closed meanwhile
            self._socket.sendto(answer, client)

    def _answer(self, query: bytes, name: str, kind: int) -> bytes:
        known = self.names.get(name)
        packed_addresses = [
            ip_address(text).packed for text in known or () if ip_address(text).version == TYPES.get(kind)
        ]
        flags = 0x8580 if known is not None else 0x8583  # an authoritative answer; 3: no such name
        header = query[:2] + struct.pack(">5H", flags, 1, len(packed_addresses), 0, 0)
        # 0xC00C: the name is that of the question
        rows = (
            struct.pack(">3HIH", 0xC00C, kind, 1, TTL_S, len(packed)) + packed for packed in packed_addresses
        )
        return header + query[12:] + b"".join(rows)


@contextlib.contextmanager
def named(world: World) -> Iterator[NameServer]:
    """Assign host names to a world that has not started yet. Its nodes resolve them at this server."""
    network, file = world.network, world.nodes["n1"].file
    text = file.read_text()
    for node in network.nodes:
        text = text.replace(f'host = "{network.address(node)}"', f'host = "{node}.test"')
    file.write_text(text)
    network.use_name_server()
    with NameServer(
        network.outside, {f"{node}.test": [network.address(node)] for node in network.nodes}
    ) as server:
        yield server


def _question(query: bytes) -> tuple[str, int, int]:
    """The name and type that are asked for, and where the question ends."""
    labels, at = [], 12
    while length := query[at]:
        labels.append(query[at + 1 : at + 1 + length].decode())
        at += 1 + length
    return ".".join(labels).lower(), int.from_bytes(query[at + 1 : at + 3]), at + 5
