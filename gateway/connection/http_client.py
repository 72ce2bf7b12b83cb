"""The part of a client connection that answers HTTP requests, one after the other.

`gateway.http_service` decides what the answer is, perhaps later. A large body is streamed: the next chunk is
read only when the kernel has taken the previous one, so a slow client holds at most one chunk in memory.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from concurrent.futures import Future
from typing import TYPE_CHECKING, Final

from connserver import telemetry
from connserver.errors import ClientError
from connserver.plugin.http_answers import HttpAnswer, answer_of
from connserver.protocol.model import Message
from connserver.runtime.web_files.content import CHUNK_BYTES, Body, MemoryContent
from gateway.binding import Binding
from gateway.connection.client_reader import ClientReader
from gateway.connection.effects import Answer, CloseConnection
from gateway.connection.exchange import Exchange

if TYPE_CHECKING:
    from gateway.server import Gateway

ANSWERED: Final = CloseConnection(0, "HTTP request answered", send_goodbye=False)

limited_log = telemetry.RateLimited(telemetry.get_logger(__name__), per_s=1.0, burst=20)


class HttpClient(ClientReader):
    """Answers the HTTP requests of one client. `exchange`: the present one. `_chunks`: the rest of its
    answer's body; None if there is none, or while a thread reads from it.

    `binding` is set once a request of the client has been forwarded to a worker.
    """

    __slots__ = ("_chunks", "binding", "exchange")

    def __init__(self, gateway: Gateway) -> None:
        super().__init__(gateway)
        self.binding: Binding | None = None
        self.exchange: Exchange | None = None
        self._chunks: Iterator[bytes] | None = None

    def process(self) -> None:
        """Continue with the received messages, after a reply or a pause."""
        raise NotImplementedError

    def _answer(self, asked: Answer) -> None:
        self.exchange = asked.exchange
        match asked.refusal:
            case None:
                self._gateway.http.answer(self, asked.exchange)
            case ClientError() as error:
                self.refuse(error)
            case CloseConnection() as closing:
                self.refuse(ClientError("unavailable", closing.reason))

    def refuse(self, error: ClientError) -> None:
        """Answer the present request with an error."""
        fields: Message = {**error.fields()}
        self.respond(answer_of(fields))

    def respond(self, answer: HttpAnswer) -> None:
        """Answer the present request."""
        self.respond_with(answer.status, answer.headers, Body.whole(MemoryContent(answer.body)))

    def respond_with(self, status: int, headers: Mapping[str, str], body: Body) -> None:
        """Answer the present request with a body that can be in a file."""
        exchange = self.exchange
        if exchange is None or exchange.is_answered:
            return
        more = {"connection": "close"} if self.machine.is_draining else {}
        data = exchange.begin_answer(status, {**headers, **more}, len(body))
        if isinstance(body.content, MemoryContent) and 0 < exchange.unsent_bytes <= CHUNK_BYTES:
            data += exchange.part(b"".join(body))
        self._chunks = iter(body) if exchange.unsent_bytes else None
        self._write(data)
        self._continue_answer()

    def _continue_answer(self) -> None:
        """Request the next chunk, or finish. Both wait until the kernel has taken everything: a connection
        that is closing has only a few seconds left, too few for a slow client to read a chunk."""
        exchange = self.exchange
        if exchange is None or not exchange.is_answered or self.is_blocked:
            return
        if not exchange.unsent_bytes:
            self._finish_answer(exchange)
        elif (chunks := self._chunks) is not None:
            self._chunks = None
            self._gateway.http.threads.read(chunks, lambda done: self._send_chunk(exchange, chunks, done))

    def _send_chunk(self, exchange: Exchange, chunks: Iterator[bytes], done: Future[bytes]) -> None:
        if self.exchange is not exchange:
            return
        try:
            self._write(exchange.part(done.result()))
            self._chunks = chunks
            self._continue_answer()
        except OSError as error:
            # The status has been sent, so only a short body can tell the client that the download failed.
            limited_log.warning("http.download_aborted", connection=self.number, reason=error.strerror)
            self._transport.abort()
        except Exception:
            self.failed("the body of an HTTP response")

    def _finish_answer(self, exchange: Exchange) -> None:
        self._drop_exchange()
        self.machine.answered(self._gateway.loop.time())
        self._framer.problem = self._gateway.problem
        if not exchange.end_answer():
            self.machine.backlog.clear()
            self.machine.drain(ANSWERED)
        self.process_soon()

    def replied(self, reply: Message) -> None:
        """A worker has replied to the present request. An answer that cannot be sent ends only this
        connection."""
        try:
            self._gateway.http.replied(self, reply)
        except Exception:
            self.failed("the answer to an HTTP request")

    def _end_exchange(self, reason: str) -> None:
        """The connection is about to be closed."""
        if self.exchange is not None:
            self.refuse(ClientError("unavailable", reason or "the connection was closed"))
            self._drop_exchange()

    def _drop_exchange(self) -> None:
        """Forget the present request, and release its file."""
        self.exchange = self._chunks = None

    def process_soon(self) -> None:
        """Call `process` in the next loop turn, unless it is scheduled already."""
        raise NotImplementedError
