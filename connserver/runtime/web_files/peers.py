"""Asks the gossip process of another node for its published web files (see `gossip.web_files`).

These messages use the socket between gossip processes, which admits only members of the cluster.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, TypeAlias, TypeVar

import msgspec

from connserver.config import ClusterConfig, Endpoint
from connserver.errors import ClusterError
from connserver.protocol.records import pack_record
from connserver.runtime.file_transfer import Chunk, FileEntry, Offset
from connserver.runtime.web_files.published import Manifest, Version
from connserver.transport import sockets
from connserver.transport.requests import NoReply, Requester
from connserver.transport.security import Keyring
from connserver.util.resolver import RESOLVER

IDENTITY: Final = b"files:"
"""The prefix of a client's identity."""
STATE_TIMEOUT_S: Final = 3.0
TRANSFER_TIMEOUT_S: Final = 30.0


class GetState(msgspec.Struct, frozen=True, tag=True):
    """Asks for a `FilesState`. It also tells the node that `source` has the version `offered`.

    With `served`, a node without a published version describes its directory.
    """

    offered: Version = Version()
    source: str = ""
    served: bool = False


class GetManifest(msgspec.Struct, frozen=True, tag=True):
    """Asks for the node's `Manifest`. For `served`, see `GetState`."""

    served: bool = False


class GetChunk(msgspec.Struct, frozen=True, tag=True):
    """Asks for part of a file in the node's current version. The reply is empty if there is no such file."""

    entry: FileEntry
    offset: Offset


class FilesState(msgspec.Struct, frozen=True):
    """The version that a node serves, and the progress or failure of its download of a newer one."""

    version: Version
    progress: str = ""
    problem: str = ""


FilesRequest: TypeAlias = GetState | GetManifest | GetChunk
ReplyT = TypeVar("ReplyT", FilesState, Manifest, Chunk)


class Peer:
    """A connection to one node. Methods raise NoReply if it does not answer."""

    def __init__(self, name: str, requester: Requester) -> None:
        self.name = name
        self._requester = requester

    def state(self, request: GetState | None = None) -> FilesState:
        """Return what the node serves."""
        return self._ask(request or GetState(), FilesState, STATE_TIMEOUT_S)

    def manifest(self, request: GetManifest | None = None) -> Manifest:
        """Return the node's current manifest."""
        return self._ask(request or GetManifest(), Manifest, TRANSFER_TIMEOUT_S)

    def fetch(self, entry: FileEntry, offset: int) -> bytes:
        """Return a chunk of a file."""
        return self._ask(GetChunk(entry, offset), Chunk, TRANSFER_TIMEOUT_S).data

    def _ask(self, request: FilesRequest, expected: type[ReplyT], timeout_s: float) -> ReplyT:
        try:
            reply = self._requester.ask(pack_record(request), timeout_s)
            return msgspec.msgpack.decode(reply, type=expected)
        except NoReply:
            raise NoReply(f"node {self.name} is not responding") from None
        except msgspec.DecodeError as error:
            raise ClusterError(f"the reply of node {self.name} cannot be read: {error}") from None


@contextmanager
def connect(
    config: ClusterConfig, name: str, is_cancelled: Callable[[], bool] = lambda: False
) -> Iterator[Peer]:
    """Connect to a node of a cluster on several machines."""
    node, secret = config.node(name), config.cluster_secret_file
    addresses = RESOLVER.find(node.host, node.gossip_port + 1)
    if not addresses:
        raise NoReply(f"the host of node {name}, {node.host}, cannot be resolved")
    context = sockets.context(Keyring(secret) if secret else None)
    try:
        endpoint = Endpoint(addresses[0], node.gossip_port + 1)
        dealer = sockets.dealer(context, IDENTITY + os.urandom(8).hex().encode(), f"tcp://{endpoint}")
        yield Peer(name, Requester(dealer, is_cancelled))
    finally:
        context.destroy(linger=0)
