"""The entry point of a host's `console` process."""

from __future__ import annotations

import asyncio
from functools import partial

from connserver import telemetry
from connserver.config import Endpoint
from connserver.console.access import Access
from connserver.console.caller import Console
from connserver.console.server import ConsoleServer
from connserver.runtime.process import Lifeline, ProcessOptions, run_spawned
from connserver.supervisor.interface.console_request import keep, read_console_request
from connserver.transport.driver import create_process_loop
from gateway.interface import server_context

log = telemetry.get_logger(__name__)


async def _serve(loop: asyncio.AbstractEventLoop, options: ProcessOptions) -> int:
    stop: asyncio.Future[str] = loop.create_future()
    lifeline = Lifeline(loop, options, stop.set_result)
    listen = Endpoint.parse(options.listen)
    folder = options.locations.cluster_dir
    try:
        wanted = read_console_request(folder)
        if wanted is None:
            log.info("console.not_wanted")  # the supervisor will stop this process
        else:
            server = ConsoleServer(
                listen,
                Console(options.config, options.locations),
                Access(wanted.key),
                on_use=partial(keep, folder),
                tls=lambda: None if listen.loopback else server_context(options.config.gateway),
            )
            server.start()
            lifeline.ready(options.listen)
        log.info("console.stopped", reason=await stop)
        return 0
    except OSError as error:
        log.error("console.cannot_listen", endpoint=options.listen, reason=str(error))
        return 1
    finally:
        lifeline.close()


def main(options: ProcessOptions) -> int:
    """Serve until the supervisor stops this process; returns the exit status."""
    loop = create_process_loop()
    return loop.run_until_complete(_serve(loop, options))


if __name__ == "__main__":
    run_spawned(main)
