"""The handshake between gossip processes: the sender's node, version, process id and feature level.

The handshake is the name of each connection and precedes each published message, so a receiver knows the
sender's version and process before it reads anything that depends on them.

Every release must be able to read it: keep the words and their order, and add new ones at the end. A peer
that sends only the first word is too old to join.
"""

from __future__ import annotations

from typing import NamedTuple

PREFIX = b"gossip:"
BYTES = 255
"""The longest name of a connection in ZeroMQ."""
HOST_CHARS = 100
"""Longer host names are truncated. They are only used for display."""
LEVEL_DIGITS = 4


class Handshake(NamedTuple):
    """`version` comes from `connserver.cluster.release`, and `process` from `process_id`. `level` is the
    highest feature level that the process supports. Each is empty or 0 if the sender did not announce it."""

    node: str
    version: str = ""
    process: str = ""
    level: int = 0

    def encode(self) -> bytes:
        return PREFIX + f"{self.node} {self.version} {self.process} {self.level}".encode()


def read(data: bytes) -> Handshake:
    """Parse a handshake. Missing words get their defaults."""
    words = data[len(PREFIX) : BYTES].decode("ascii", "replace").split(" ")
    node, version, process, level = [*words, "", "", ""][:4]
    is_number = level.isdecimal() and len(level) <= LEVEL_DIGITS
    return Handshake(node, version, process, int(level) if is_number else 0)


def process_id(host: str, port: int, boot: int) -> str:
    """Identify one run of a gossip process by its address in cluster.toml and a random number."""
    return f"{host[:HOST_CHARS]}:{port}#{boot:x}"


def address_of(process: str) -> str:
    """The address in a `process_id`, for display."""
    return process.rpartition("#")[0] or "an unknown address"
