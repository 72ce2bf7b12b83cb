"""Keeps a standalone gateway's copy of the web files equal to what a node serves.

It follows one node for as long as that node has files, so that nodes with different directories do not make
it alternate. While no node answers, the gateway serves its last complete copy.
"""

from __future__ import annotations

import threading
from typing import Final

from connserver import telemetry
from connserver.config import ClusterConfig
from connserver.errors import ClusterError, ConnServerError
from connserver.runtime.web_files import peers
from connserver.runtime.web_files.peers import GetManifest, GetState
from connserver.runtime.web_files.published import PublishedFiles, Version
from connserver.transport.requests import NoReply

POLL_INTERVAL_S: Final = 1.0
RETRY_INTERVAL_S: Final = 5.0
STARTING: Final = "starting: copying the web files"

log = telemetry.get_logger(__name__)


class FileMirror:
    """Copies the files in a thread, beginning with those of `node`.

    `starting` describes the first copy, and is "" once that has succeeded or has failed on all nodes.
    `problem` is what an operator must fix, or "".
    """

    def __init__(self, config: ClusterConfig, node: str) -> None:
        self.starting = STARTING
        self.problem = ""
        self._config = config
        self._nodes = sorted((other.name for other in config.nodes), key=lambda name: name != node)
        self._files = PublishedFiles(config, is_mirror=True)
        self._version = Version()
        self._failures: dict[str, str] = {}
        """The nodes that have failed since the copy was last current. One that does not answer has ""."""
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._run, name="web-files-mirror", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Wait for the thread to end, so that the directory can be deleted."""
        self._closed.set()
        self._thread.join()

    def _run(self) -> None:
        while True:
            for name in self._nodes:
                if self._closed.is_set():
                    return
                try:
                    self._follow(name)
                except (ConnServerError, OSError) as error:
                    self._failures[name] = "" if isinstance(error, NoReply) else f"{name}: {error}"
            if len(self._failures) == len(self._nodes):
                if reason := next(filter(None, self._failures.values()), ""):
                    self.starting, self.problem = "", f"The web files cannot be copied from node {reason}."
                self._closed.wait(RETRY_INTERVAL_S)

    def _follow(self, name: str) -> None:
        with peers.connect(self._config, name, self._closed.is_set) as peer:
            while not self._closed.is_set():
                state = peer.state(GetState(served=True))
                if not state.version.digest:
                    raise ClusterError(state.problem or "it offers none; run `cs-cluster files publish`")
                if state.version != self._version:
                    manifest = peer.manifest(GetManifest(served=True))
                    self._files.install(manifest, peer.fetch, self._show)
                    self._version = manifest.version
                    log.info("files.published", version=self._version.digest, source=name)
                self.starting = self.problem = ""
                self._failures.clear()
                self._closed.wait(POLL_INTERVAL_S)

    def _show(self, progress: str) -> None:
        if self.starting and progress:
            self.starting = f"starting: {progress}"
