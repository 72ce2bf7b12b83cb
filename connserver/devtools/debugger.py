"""Connects the developer's terminal and IDE to the workers, for `cs-cluster dev --debug`.

Each group has a fixed port for IDEs, which is forwarded to debugpy in the worker that is its primary. Every
debugger thus passes through this process, which resumes the game by disconnecting it.
`connserver.runtime.breakpoints` has the protocol, and `partition.debugging` the workers' side.
"""

from __future__ import annotations

import asyncio
import codecs
import socket
from asyncio import StreamReader, StreamWriter
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from functools import partial
from importlib.util import find_spec
from typing import Final, Protocol

from connserver import system
from connserver.errors import ClusterError
from connserver.runtime.breakpoints import IDE, LISTEN, PDB, PING, PRIMARY
from connserver.transport.streams import StreamServer
from connserver.util.extras import missing_extra

HOST: Final = "127.0.0.1"
"""Never another address: a debugger can run any code, and debugpy has no authentication."""
DAP_HEADER: Final = b"Content-Length:"
"""How an IDE begins. debugpy would also accept an HTTP request, which any web page can send to this port."""
QUIT_WORDS: Final = ("q", "quit", "exit")
PAUSED_AFTER_S: Final = 1.0
"""A worker that takes this long to answer a ping counts as paused."""
READ_BYTES: Final = 65_536

Handler = Callable[[StreamReader, StreamWriter], Awaitable[None]]


class DebugReporter(Protocol):
    """Shows the debugger's output to the developer."""

    def debug(self, text: str) -> None:
        """Report a notice."""

    def prompt(self, text: str) -> None:
        """Show the output of pdb, which need not end with a line break."""


class _Primary:
    """The connection to the worker that executes a group."""

    def __init__(self, reader: StreamReader, writer: StreamWriter) -> None:
        self.ides: set[StreamWriter] = set()
        self._reader = reader
        self._writer = writer
        self._answers: asyncio.Queue[str] = asyncio.Queue()
        self._lock = asyncio.Lock()

    async def run(self) -> None:
        """Receive answers until the worker is no longer the primary, and then disconnect its IDEs."""
        with suppress(OSError):
            async for line in self._reader:
                self._answers.put_nowait(line.decode().strip())
        self._answers.put_nowait("")
        for writer in (self._writer, *self.ides):
            writer.close()

    async def ask(self, request: bytes) -> str:
        """Return the worker's answer, which waits while the worker is paused, or "" if it is gone."""
        async with self._lock:
            if self._writer.is_closing():
                return ""
            self._writer.write(request)
            return await self._answers.get()


class Debugger:
    """Decides whether the game stops at a breakpoint, and relays the debuggers' input and output.

    Group N listens on `first_port` + N. `has_terminal()` returns whether the developer can type now.
    `flush_output()` shows what plugins have printed so far.
    """

    def __init__(
        self,
        first_port: int,
        reporter: DebugReporter,
        has_terminal: Callable[[], bool],
        flush_output: Callable[[], None],
    ) -> None:
        self.is_up = False
        """Set once the game has started. A worker that stopped earlier would keep it from starting."""
        self._first_port = first_port
        self._reporter = reporter
        self._has_terminal = has_terminal
        self._flush_output = flush_output
        self._primaries: dict[int, _Primary] = {}
        self._servers: list[asyncio.Server | StreamServer] = []
        self._connections: dict[asyncio.Task[None], StreamWriter] = {}
        self._terminal = asyncio.Lock()  # held by the one worker that has the pdb prompt
        self._prompt: StreamWriter | None = None  # that worker's connection
        self._skip_reasons: set[str] = set()  # those that have been reported
        self._is_reloading = False
        self._has_quit = False  # `breakpoint()` is skipped silently until the next reload

    async def start(self, path: str) -> None:
        """Accept workers on this local socket."""

        def create_protocol() -> asyncio.Protocol:
            return asyncio.StreamReaderProtocol(StreamReader(), partial(self._accept, self._serve_worker))

        self._servers.append(StreamServer(asyncio.get_running_loop(), path, create_protocol))

    def close(self) -> None:
        """Resume the game for good, so that its workers can shut down gracefully."""
        self._has_quit = True
        for server in self._servers:
            server.close()
        for writer in self._connections.values():
            writer.close()

    def on_line(self, line: str) -> bool:
        """Pass a typed line to pdb. Return False if there is no prompt."""
        if self._prompt is None:
            return False
        if line in QUIT_WORDS:
            self._has_quit = True
            self._reporter.debug("The game continues, and skips breakpoint() until you save a file.")
        _write(self._prompt, f"{line}\n".encode())
        return True

    async def reload(self, attempt: Callable[[], Awaitable[None]]) -> None:
        """Reload plugins once the game is not paused, and again if an IDE's breakpoint makes that time out.

        `breakpoint()` is skipped meanwhile. Otherwise one in a tick could never be removed.
        """
        self._is_reloading = True
        try:
            await self._wait_while_paused()
            while True:
                result = asyncio.ensure_future(attempt())
                was_paused = False
                while (await asyncio.wait([result], timeout=PAUSED_AFTER_S))[1]:
                    was_paused |= await self._wait_while_paused()
                if not (was_paused and isinstance(result.exception(), ClusterError)):
                    return result.result()
        finally:
            self._is_reloading = self._has_quit = False

    async def _wait_while_paused(self) -> bool:
        """Wait until every group has answered, and return whether one was paused."""
        answers = asyncio.gather(*(primary.ask(PING) for primary in self._primaries.values()))
        _, pending = await asyncio.wait([answers], timeout=PAUSED_AFTER_S)
        if pending and self.is_up:
            self._reporter.debug("The game is paused or busy; your change is loaded when it continues.")
        await answers
        return bool(pending)

    def _accept(self, handler: Handler, reader: StreamReader, writer: StreamWriter) -> None:
        async def serve() -> None:
            with closing(writer), suppress(OSError, EOFError):
                await handler(reader, writer)

        task = asyncio.create_task(serve())
        self._connections[task] = writer
        task.add_done_callback(self._connections.pop)

    async def _serve_worker(self, reader: StreamReader, writer: StreamWriter) -> None:
        """Answer a worker. At a breakpoint, an empty line lets it stop, and a disconnect resumes it."""
        line = await reader.readline()
        if line.startswith(PRIMARY):
            group = int(line.removeprefix(PRIMARY))
            primary = _Primary(reader, writer)
            is_new = group not in self._primaries
            self._primaries[group] = primary
            if is_new:
                await self._listen(group)
            await primary.run()
        elif line == IDE and not self._is_reloading:
            _write(writer, b"\n")
        elif line == PDB:
            async with self._terminal:
                if self._may_prompt():
                    await self._relay_prompt(reader, writer)

    def _may_prompt(self) -> bool:
        """Whether a worker may stop in pdb now. Each reason against it is reported once."""
        if not self.is_up:
            reason = "the game was still starting"
        elif not self._has_terminal():
            reason = "`dev` has no terminal; run it in the foreground of one, or attach an IDE"
        elif self._is_reloading and not self._has_quit:
            reason = "plugins were being reloaded"
        else:
            return not self._has_quit
        if reason not in self._skip_reasons:
            self._skip_reasons.add(reason)
            self._reporter.debug(f"breakpoint() was skipped, because {reason}")
        return False

    async def _relay_prompt(self, reader: StreamReader, writer: StreamWriter) -> None:
        decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._prompt = writer
        _write(writer, b"\n")
        try:
            while data := await reader.read(READ_BYTES):
                self._flush_output()
                self._reporter.prompt(decoder.decode(data))
        finally:
            self._prompt = None

    async def _listen(self, group: int) -> None:
        if find_spec("debugpy") is None:
            if group == 0:
                self._reporter.debug(missing_extra("debug", "breakpoint() works, but attaching an IDE"))
            return
        port = self._first_port + group
        accept = partial(self._accept, partial(self._serve_ide, group))
        listener = socket.socket(proto=socket.IPPROTO_TCP)  # asyncio sets TCP_NODELAY only with this `proto`
        try:
            system.bind_port(listener, HOST, port)
            self._servers.append(await asyncio.start_server(accept, sock=listener))
        except (OSError, OverflowError) as error:
            listener.close()
            self._reporter.debug(f"No IDE can attach to group {group}: {error}; choose another --debug-port")
        else:
            self._reporter.debug(f"An IDE can attach to group {group} with debugpy at {HOST}:{port}")

    async def _serve_ide(self, group: int, reader: StreamReader, writer: StreamWriter) -> None:
        if await reader.readexactly(len(DAP_HEADER)) != DAP_HEADER:
            return
        primary = self._primaries[group]
        if self._prompt is not None:
            self._reporter.debug("An IDE is attaching; type q to leave this prompt.")
        answer = await primary.ask(LISTEN)
        if not answer.isdigit():
            problem = answer or "its worker is being replaced"
            self._reporter.debug(f"The IDE could not attach to group {group}: {problem}; attach it again")
            return
        worker_reader, worker_writer = await asyncio.open_connection(HOST, int(answer))
        _write(worker_writer, DAP_HEADER)
        primary.ides.add(writer)
        await asyncio.gather(_forward(reader, worker_writer), _forward(worker_reader, writer))
        primary.ides.remove(writer)


def _write(writer: StreamWriter, data: bytes) -> None:
    if not writer.is_closing():  # winloop would raise RuntimeError
        writer.write(data)


async def _forward(reader: StreamReader, writer: StreamWriter) -> None:
    with closing(writer), suppress(OSError):
        while data := await reader.read(READ_BYTES):
            _write(writer, data)
            await writer.drain()
