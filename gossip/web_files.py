"""Replicates the published web files between machines, by anti-entropy.

A node compares its version with its peers' when it starts, when a command offers it a newer one, and once a
minute, and downloads the newest. All disk and network I/O happens in threads, never in the event loop.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Final, assert_never

import msgspec

from connserver import telemetry
from connserver.config import ClusterConfig, is_one_machine
from connserver.errors import ClusterError, ConnServerError
from connserver.protocol.records import pack_record
from connserver.runtime.file_transfer import Chunk, read_chunk
from connserver.runtime.web_files import peers
from connserver.runtime.web_files.peers import FilesRequest, FilesState, GetChunk, GetManifest, GetState
from connserver.runtime.web_files.published import Manifest, PublishedFiles, Version
from connserver.runtime.web_files.served import ServedFiles
from connserver.transport.requests import NoReply, reply_to

SYNC_INTERVAL_S: Final = 60.0
RETRY_INTERVAL_S: Final = 5.0
"""After a round in which no peer has answered."""

_REQUESTS: Final = msgspec.msgpack.Decoder[FilesRequest](FilesRequest)

log = telemetry.get_logger(__name__)


class WebFileSync:
    """Serves this host's files to nodes and standalone gateways, and keeps the published ones up to date."""

    def __init__(self, loop: asyncio.AbstractEventLoop, config: ClusterConfig, node: str) -> None:
        self._loop = loop
        self._config = config
        self._files = PublishedFiles(config)
        self._served = ServedFiles(config)
        self._peers = [other.name for other in config.nodes if other.name != node]
        self._reader = ThreadPoolExecutor(1, "web-files")
        self._due = threading.Event()
        self._is_closed = False
        self._offer = GetState()
        """The request that has offered the newest version so far, with the node that has it."""
        self._progress = self._problem = ""

    def start(self) -> None:
        """Start following the peers, if gateways serve files and the cluster spans machines."""
        if self._peers and self._config.gateway.files is not None and not is_one_machine(self._config.nodes):
            threading.Thread(target=self._run, name="web-files-sync", daemon=True).start()

    def close(self) -> None:
        """Stop. The next start resumes an unfinished download."""
        self._is_closed = True
        self._due.set()
        self._reader.shutdown(wait=False, cancel_futures=True)

    def receive(self, request: bytes, send: Callable[[bytes], object]) -> None:
        """Answer a request later, by calling `send` in the event loop."""

        def answer() -> None:
            reply = reply_to(request, self._answer)
            with suppress(RuntimeError):  # the event loop is closed
                self._loop.call_soon_threadsafe(send, reply)

        if not self._is_closed:
            self._reader.submit(answer)

    def _answer(self, payload: bytes) -> bytes:
        try:
            return pack_record(self._reply(_REQUESTS.decode(payload)))
        except msgspec.DecodeError, ClusterError, OSError:
            return pack_record(Chunk(b""))  # the client notices that the hash or the type is wrong

    def _reply(self, request: FilesRequest) -> FilesState | Manifest | Chunk:
        match request:
            case GetState(served=True):
                try:
                    return FilesState(self._served.manifest().version)
                except ClusterError as error:
                    return FilesState(Version(), problem=str(error))
            case GetState():
                version = self._files.manifest().version
                if request.offered > max(version, self._offer.offered):
                    self._offer, self._problem = request, ""
                    self._due.set()
                return FilesState(version, self._progress, self._problem)
            case GetManifest():
                return (self._served if request.served else self._files).manifest()
            case GetChunk():
                return Chunk(read_chunk(self._served.source(request.entry), request.offset))
            case _:
                assert_never(request)

    # --- the thread ---

    def _run(self) -> None:
        while not self._is_closed:
            self._due.clear()
            # The node that has offered a version comes first, so that dead peers do not delay it.
            names = sorted(self._peers, key=lambda name: name != self._offer.source)
            answers = [self._sync_with(name) for name in names if not self._due.is_set()]
            self._due.wait(SYNC_INTERVAL_S if any(answers) else RETRY_INTERVAL_S)

    def _sync_with(self, name: str) -> bool:
        """Download a peer's version if it is newer. Returns whether the peer has answered."""
        try:
            with peers.connect(self._config, name, lambda: self._is_closed) as peer:
                if peer.state().version > self._files.manifest().version:
                    manifest = peer.manifest()
                    self._files.install(manifest, peer.fetch, self._show)
                    self._problem = ""
                    log.info("files.published", version=manifest.version.digest, source=name)
        except NoReply as error:
            if name == self._offer.source and self._offer.offered > self._files.manifest().version:
                self._problem = str(error)
            return False
        except (ConnServerError, OSError) as error:
            self._problem = str(error)
            log.warning("files.not_copied", source=name, reason=self._problem)
        finally:
            self._progress = ""
        return True

    def _show(self, progress: str) -> None:
        self._progress = progress
