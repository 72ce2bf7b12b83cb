"""Answers the HTTP requests of a client connection, one at a time.

`gateway.http_service` decides what the answer is, perhaps later. A large body is streamed: the next chunk is
read only when the kernel has taken the previous one, so a slow client holds at most one chunk in memory.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from concurrent.futures import Future
from typing import TYPE_CHECKING, Final

from connserver import telemetry
from connserver.errors import ClientError
from connserver.limits import LOGIN_LIMIT, NEW_USER_LIMIT
from connserver.plugin.http_answers import HttpAnswer, answer_of
from connserver.protocol.model import Message
from connserver.runtime.web_files.content import CHUNK_BYTES, Body, MemoryContent
from gateway.connection.effects import Answer, CloseConnection
from gateway.connection.exchange import Exchange
from gateway.connection.forwarded import clients
from gateway.connection.framer import Framer

if TYPE_CHECKING:
    from websockets.datastructures import Headers

    from gateway.connection.client_protocol import ClientProtocol
    from gateway.server import Gateway

ANSWERED: Final = CloseConnection(0, "HTTP request answered", send_goodbye=False)

limited_log = telemetry.RateLimited(telemetry.get_logger(__name__), per_s=1.0, burst=20)


class HttpClient:
    """Answers the HTTP requests of one connection. `exchange` is the current request, if any."""

    __slots__ = (
        "_address",
        "_chunks",
        "_framer",
        "_gateway",
        "_machine",
        "_writer",
        "connection",
        "exchange",
    )

    def __init__(self, gateway: Gateway, connection: ClientProtocol, framer: Framer) -> None:
        self._gateway = gateway
        self._framer = framer
        self._machine = connection.machine
        self._writer = connection.writer
        self._address = connection.address
        self.connection = connection
        self.exchange: Exchange | None = None
        self._chunks: Iterator[bytes] | None = None
        """The rest of the response body; None if there is none, or while a thread reads from it."""

    def address_of(self, headers: Headers) -> str:
        """The address of the client that sent a request with these headers."""
        return self._address.resolve(clients(headers))

    def check_login(self) -> None:
        """Raise ClientError if the client's address has exceeded its login rate limit."""
        context = self._gateway.context
        if (limited := context.logins.refusal(self._machine.address, context.clock.monotonic())) is not None:
            self._address.report_limit(LOGIN_LIMIT)
            raise limited

    def count_login(self, reply: Message) -> None:
        """Count a request against the login rate limit if its credentials were wrong. Valid ones are not
        counted, because servers send many.
        """
        context = self._gateway.context
        if reply.get("error") == "unauthorized":
            context.logins.count(self._machine.address, context.clock.monotonic())
        elif reply.get("code") == NEW_USER_LIMIT:
            self._address.report_limit(NEW_USER_LIMIT)

    def answer(self, effect: Answer) -> None:
        """Start answering a request."""
        self.exchange = effect.exchange
        match effect.refusal:
            case None:
                self._gateway.http.answer(self, effect.exchange)
            case ClientError() as error:
                self.refuse(error)
            case CloseConnection() as closing:
                self.refuse(ClientError("unavailable", closing.reason))

    def refuse(self, error: ClientError) -> None:
        """Answer the current request with an error."""
        fields: Message = {**error.fields()}
        self.respond(answer_of(fields))

    def respond(self, answer: HttpAnswer) -> None:
        """Answer the current request."""
        self.respond_with(answer.status, answer.headers, Body.whole(MemoryContent(answer.body)))

    def respond_with(self, status: int, headers: Mapping[str, str], body: Body) -> None:
        """Answer the current request with a body that may be streamed from a file."""
        exchange = self.exchange
        if exchange is None or exchange.is_answered:
            return
        more = {"connection": "close"} if self._machine.is_draining else {}
        data = exchange.begin_answer(status, {**headers, **more}, len(body))
        if isinstance(body.content, MemoryContent) and 0 < exchange.unsent_bytes <= CHUNK_BYTES:
            data += exchange.part(b"".join(body))
        self._chunks = iter(body) if exchange.unsent_bytes else None
        self._writer.write(data)
        self.continue_answer()

    def continue_answer(self) -> None:
        """Request the next chunk, or finish. Both wait until the kernel has taken everything: a connection
        that is closing has only a few seconds left, too few for a slow client to read a chunk."""
        exchange = self.exchange
        if exchange is None or not exchange.is_answered or self._writer.is_blocked:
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
            self._writer.write(exchange.part(done.result()))
            self._chunks = chunks
            self.continue_answer()
        except OSError as error:
            # The status has been sent, so only a short body can tell the client that the download failed.
            limited_log.warning(
                "http.download_aborted", connection=self._machine.number, reason=error.strerror
            )
            self.connection.abort()
        except Exception:
            self.connection.failed("the body of an HTTP response")

    def _finish_answer(self, exchange: Exchange) -> None:
        self.drop_exchange()
        self._machine.answered(self._gateway.loop.time())
        self._framer.problem = self._gateway.problem
        if not exchange.end_answer():
            self._machine.backlog.clear()
            self._machine.drain(ANSWERED)
        self.connection.process_soon()

    def replied(self, reply: Message) -> None:
        """Handle a worker's reply to the current request. An error closes only this connection."""
        try:
            self._gateway.http.replied(self, reply)
        except Exception:
            self.connection.failed("the answer to an HTTP request")

    def end_exchange(self, reason: str) -> None:
        """Refuse the current request, if any, because the connection is about to close."""
        if self.exchange is not None:
            self.refuse(ClientError("unavailable", reason or "the connection was closed"))
            self.drop_exchange()

    def drop_exchange(self) -> None:
        """Forget the current request, and release its file."""
        self.exchange = self._chunks = None
