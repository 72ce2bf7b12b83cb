"""What a gossip process says of itself before everything else that it sends to other nodes.

It is the name of each connection, and comes before each published message. So other nodes know the version of
the sender and which process it is before they read anything that depends on the version.

Later versions must be able to read it: they keep the words and their order, and add new ones at the end.
Versions that had no announcement sent the first word only.
"""

from __future__ import annotations

from typing import NamedTuple

PREFIX = b"gossip:"
BYTES = 255
"""The longest name of a connection in ZeroMQ."""
HOST_CHARS = 100
"""Longer names of hosts are cut off, which matters only to people."""
LEVEL_DIGITS = 4


class Announcement(NamedTuple):
    """`version`: see `connserver.cluster.release`; "" if it announces none. `process`: see `process_id`.
    `level`: the highest one that it knows (`connserver.cluster.feature_levels`); 0 if it knows none.
    """

    node: str
    version: str = ""
    process: str = ""
    level: int = 0

    def encode(self) -> bytes:
        """As it is sent."""
        return PREFIX + f"{self.node} {self.version} {self.process} {self.level}".encode()


def read(data: bytes) -> Announcement:
    """What a process has announced. Words that are missing have their default."""
    words = data[len(PREFIX) : BYTES].decode("ascii", "replace").split(" ")
    node, version, process, level = [*words, "", "", ""][:4]
    is_number = level.isdecimal() and len(level) <= LEVEL_DIGITS
    return Announcement(node, version, process, int(level) if is_number else 0)


def process_id(host: str, port: int, boot: int) -> str:
    """Names one run of a gossip process: the address that its cluster.toml gives it, and a random number."""
    return f"{host[:HOST_CHARS]}:{port}#{boot:x}"


def address_of(process: str) -> str:
    """The address in a `process_id`, for people."""
    return process.rpartition("#")[0] or "an unknown address"
