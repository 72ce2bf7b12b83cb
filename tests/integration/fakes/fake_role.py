"""A stub cluster process that is ready at once and exits on SIGTERM. As a gossip process, it lets the
supervisor restart its node immediately for changed settings.

Files beside cluster.toml change its behaviour: with `<name>.dies` it exits at startup, with `<name>.restarts`
it requests one restart per byte of the file, and with `<name>.deaf` it ignores SIGTERM.
"""

from __future__ import annotations

import asyncio
import signal

from connserver.cluster.codec import decode, encode
from connserver.cluster.messages import ProcessTable, RestartNode
from connserver.runtime.process import RESTART_STATUS, Lifeline, ProcessOptions, run_spawned
from connserver.transport import sockets
from connserver.transport.driver import Port


def serve(loop: asyncio.AbstractEventLoop, context: sockets.Context, options: ProcessOptions) -> Port:
    """Answer the supervisor."""
    router = sockets.router(context)

    def receive(frames: list[bytes]) -> None:
        message = decode(frames[1])
        if isinstance(message, ProcessTable) and options.node in message.outdated:
            port.send([frames[0], encode(RestartNode(options.node))])

    port = Port(loop, router, receive)
    sockets.bind(router, options.locations.gossip_endpoint(options.node))
    return port


def main(options: ProcessOptions) -> int:
    folder = options.config.file.parent
    if (folder / f"{options.name}.dies").exists():
        print(f"{options.name} was told to die")
        return 3
    restarts = folder / f"{options.name}.restarts"
    if restarts.exists() and (left := restarts.read_bytes()):
        restarts.write_bytes(left[1:])
        return RESTART_STATUS
    print(options.name, "starts, log level", options.config.log.level, flush=True)
    loop = asyncio.new_event_loop()
    stopped = loop.create_future()
    lifeline = Lifeline(loop, options, stopped.set_result)
    if (folder / f"{options.name}.deaf").exists():
        loop.remove_signal_handler(signal.SIGTERM)
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
    loop.call_soon(lifeline.ready, options.listen or f"ipc://{options.name}")
    context = sockets.context()
    port = serve(loop, context, options) if options.role == "gossip" else None
    print(options.name, "stops:", loop.run_until_complete(stopped))
    lifeline.close()
    if port is not None:
        port.close()
    context.term()
    loop.close()
    return 0


if __name__ == "__main__":
    run_spawned(main)
