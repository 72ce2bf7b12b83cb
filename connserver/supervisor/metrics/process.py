"""A host's `metrics` process: serves /metrics, /healthz and /readyz for all processes of the host.

It receives the process table from the supervisor, and reads each process's metrics from its socket on
request. It is a separate process so that its clients cannot delay any other.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final

from connserver import telemetry
from connserver.cluster.codec import decode
from connserver.cluster.messages import ProcessRecord, ProcessTable
from connserver.config import Endpoint
from connserver.errors import WireError
from connserver.runtime.metrics import Answer, metrics_socket
from connserver.runtime.process import Lifeline, ProcessOptions, run_spawned
from connserver.transport import sockets, streams
from connserver.transport.driver import Port, create_process_loop
lazy from connserver.config import Locations

ANSWER_TIMEOUT_S: Final = 4.0
"""Processes that do not answer within this time are omitted. Prometheus times out after 10 s."""
MAX_ANSWER_BYTES: Final = 16 << 20
MAX_CONCURRENT_READS: Final = 16
"""The maximum number of processes that are read concurrently."""
TABLE_TIMEOUT_S: Final = 5.0
"""The process table is stale after this time. The supervisor resends it every two seconds."""

log = telemetry.get_logger(__name__)


def table_endpoint(locations: Locations) -> str:
    """Where the supervisor sends the table of processes."""
    return f"ipc://{locations.run_dir()}/metrics.sock"


class HostView:
    """What this process knows of its host. All methods run on the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, locations: Locations) -> None:
        self._loop = loop
        self._locations = locations
        self._processes: list[ProcessRecord] = []
        self._received_at = float("-inf")
        self._reads = asyncio.Semaphore(MAX_CONCURRENT_READS)

    def receive(self, frames: list[bytes]) -> None:
        """Handle a message from the supervisor."""
        try:
            message = decode(frames[-1])
        except WireError as error:
            log.warning("metrics.message_refused", reason=str(error))
            return
        if isinstance(message, ProcessTable):
            self._processes = message.processes
            self._received_at = self._loop.time()

    @property
    def is_current(self) -> bool:
        """Whether the supervisor reports its processes."""
        return self._loop.time() - self._received_at < TABLE_TIMEOUT_S

    async def read(self, *roles: str) -> tuple[list[ProcessRecord], dict[str, Answer]]:
        """Return all processes and, by name, the answers of the responsive ones with these roles."""
        processes = self._processes
        names = [process.name for process in processes if process.pid and process.role in roles]
        results = await asyncio.gather(*map(self._read, names))
        answers = {name: answer for name, answer in zip(names, results, strict=True) if answer is not None}
        return processes, answers

    async def _read(self, name: str) -> Answer | None:
        from connserver.supervisor.metrics.exposition import read_answer

        with contextlib.suppress(OSError, TimeoutError):
            async with asyncio.timeout(ANSWER_TIMEOUT_S), self._reads:
                path = str(metrics_socket(self._locations, name))
                reader = asyncio.StreamReader()
                transport, _ = await streams.connect(path, lambda: asyncio.StreamReaderProtocol(reader))
                try:
                    payload = b""
                    while part := await reader.read(MAX_ANSWER_BYTES):
                        payload += part
                        if len(payload) > MAX_ANSWER_BYTES:
                            return None
                    return read_answer(payload)
                finally:
                    transport.close()
        return None


async def _serve(loop: asyncio.AbstractEventLoop, options: ProcessOptions) -> int:
    from connserver.supervisor.metrics.http_server import MetricsServer, Pages

    stop: asyncio.Future[str] = loop.create_future()
    lifeline = Lifeline(loop, options, stop.set_result)
    context = sockets.context()
    tables = sockets.router(context)
    port = Port(loop, tables, (host := HostView(loop, options.locations)).receive)
    try:
        sockets.bind(tables, table_endpoint(options.locations))
        server = MetricsServer(Endpoint.parse(options.listen), Pages(host, loop))
    except OSError as error:
        log.error("metrics.cannot_listen", endpoint=options.listen, reason=str(error))
        return 1
    else:
        server.start()
        lifeline.ready(options.listen)
        log.info("metrics.stopped", reason=await stop)
        return 0
    finally:
        port.close()
        context.term()
        lifeline.close()


def main(options: ProcessOptions) -> int:
    """Serve until the supervisor stops this process; returns the exit status."""
    loop = create_process_loop()
    return loop.run_until_complete(_serve(loop, options))


if __name__ == "__main__":
    run_spawned(main)
