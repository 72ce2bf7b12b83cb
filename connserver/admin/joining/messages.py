"""The messages between a joining machine and the invitation server, as tagged MessagePack maps.

Every request carries the token's secret and the machine's claim, and can be repeated. The server answers with
`Refused` if it cannot fulfil one.
"""

from __future__ import annotations

from typing import Final, TypeAlias

from msgspec import Struct

from connserver.runtime.file_transfer import Chunk, FileEntry, Offset

MAX_REQUEST_BYTES: Final = 16_384
"""Anyone who knows the server's public key can connect, so it accepts only small messages."""


class Credentials(Struct, frozen=True):
    """The secret of a token, and a random value that identifies the machine which uses it."""

    secret: bytes
    claim: bytes


class Hello(Struct, frozen=True, tag=True):
    """Asks for a `Welcome`. `name` may be "", and `level` is the highest feature level of the release."""

    credentials: Credentials
    name: str
    address: str
    level: int


class Welcome(Struct, frozen=True, tag=True):
    """The proposed node name, a cluster.toml that lists it, and the files that the machine needs.

    `cluster_secret` is the path of that file among `files`, if there is one. `secret_paths` belong under
    `[secrets]` in local.toml. `dsn` is that of a database which has replaced the configured one.
    """

    name: str
    toml: str
    files: list[FileEntry]
    cluster_secret: str
    secret_paths: dict[str, str]
    notes: list[str]
    dsn: str = ""
    is_database_down: bool = False


class GetChunk(Struct, frozen=True, tag=True):
    """Asks for a `Chunk` of a file that `Welcome` has listed."""

    credentials: Credentials
    path: str
    offset: Offset


class Admit(Struct, frozen=True, tag=True):
    """Has the node added to the cluster. The machine repeats it until the `Admission` is complete."""

    credentials: Credentials
    name: str
    address: str


class Admission(Struct, frozen=True, tag=True):
    """The progress so far. Once the node is added, `toml` is its cluster.toml and `name` its final name."""

    lines: list[str]
    name: str = ""
    toml: str = ""
    replaces: str = ""


class Goodbye(Struct, frozen=True, tag=True):
    """Closes the invitation. The server answers with an empty `Chunk`."""

    credentials: Credentials


class Refused(Struct, frozen=True, tag=True):
    """Why a request has failed."""

    reason: str


JoinRequest: TypeAlias = Hello | GetChunk | Admit | Goodbye
JoinReply: TypeAlias = Welcome | Chunk | Admission | Refused
