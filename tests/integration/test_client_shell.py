"""The asyncio client over real sockets, with a gateway that the test controls."""

from __future__ import annotations

import asyncio
import json
import shutil
import socket
import ssl
import subprocess
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
import uvloop
from websockets.asyncio.server import ServerConnection, serve

from connserver.client import (
    Client,
    ClientError,
    SessionClosed,
    SessionExpired,
    SessionOver,
    State,
    Unreachable,
    transports,
)

pytestmark = pytest.mark.integration

TEST_TIMEOUT_S = 60.0
Message = dict[str, Any]
Answer = Callable[["Line", Message], Awaitable[None]]


class Line:
    """The gateway's end of a client connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    def say(self, **message: Any) -> None:
        self.writer.write(json.dumps(message).encode() + b"\n")

    def cut(self) -> None:
        # a TLS transport of Python 3.11.2 cannot be aborted after it was closed twice
        if not self.writer.is_closing():
            self.writer.transport.abort()


class Gateway:
    """Accepts clients, logins and resumes; `answer` handles all other requests."""

    def __init__(self, answer: Answer) -> None:
        self._answer = answer
        self.heard: list[Message] = []
        self.lines: list[Line] = []
        self.is_deaf_to: Line | None = None
        self.forgets = False

    async def start(self, context: ssl.SSLContext | None = None) -> str:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0, ssl=context)
        return f"127.0.0.1:{self._server.sockets[0].getsockname()[1]}"

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        line = Line(reader, writer)
        self.lines.append(line)
        try:
            while text := await reader.readline():
                if line is not self.is_deaf_to:
                    await self._take(line, json.loads(text))
        except ConnectionError, ValueError:
            pass
        finally:
            writer.close()

    async def _take(self, line: Line, message: Message) -> None:
        self.heard.append(message)
        match message["msg"]:
            case "hello":
                line.say(msg="hello", status=0, limits={"message_bytes": 500, "fields": 8})
            case "session.resume" if self.forgets:
                line.say(msg="session.resume", status=1, error="session_expired", reason="forgotten")
            case "login" | "session.resume" | "logout" as msg:
                line.say(msg=msg, status=0, user="ann", oid="0a", resume="t")
            case _:
                await self._answer(line, message)

    def calls(self, msg: str) -> list[int]:
        return [message["id"] for message in self.heard if message["msg"] == msg]

    async def stop(self) -> None:
        self._server.close()
        for line in self.lines:
            line.cut()
        await self._server.wait_closed()


async def echo(line: Line, message: Message) -> None:
    line.say(**message, status=0)


async def silence(line: Line, message: Message) -> None:
    pass


def run(
    story: Callable[[], Awaitable[None]], loop: Callable[[], asyncio.AbstractEventLoop] | None = None
) -> None:
    async def bounded() -> None:
        async with asyncio.timeout(TEST_TIMEOUT_S):
            await story()
        left = asyncio.all_tasks() - {asyncio.current_task()}
        assert not [task for task in left if "client" in repr(task.get_coro())], left

    with asyncio.Runner(loop_factory=loop) as runner:
        runner.run(bounded())


def test_calls_above_the_limit_wait_in_order() -> None:
    async def story() -> None:
        gateway = Gateway(echo)
        async with Client(await gateway.start(), in_flight=3) as me:
            results = await asyncio.gather(*(me.call("ping", number=number) for number in range(50)))
            assert [result["number"] for result in results] == list(range(50))
            asked = [message["number"] for message in gateway.heard if message["msg"] == "ping"]
            assert asked == list(range(50))
        await gateway.stop()

    run(story)


def test_a_call_under_uvloop_just_before_a_reconnect(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("random.random", lambda: 0.0)  # no delay before it connects again
    calls: list[asyncio.Task[Any]] = []

    async def story() -> None:
        def changed(state: State) -> None:
            if state is State.WAITING:
                calls.append(asyncio.create_task(me.call("ping", x=1)))

        gateway = Gateway(echo)
        async with Client(await gateway.start(), on_state=changed) as me:
            gateway.lines[0].cut()
            assert await me.call("ping", x=2) == {"x": 2}
            assert await calls[0] == {"x": 1}
        await gateway.stop()

    run(story, uvloop.new_event_loop)


def test_a_cancelled_call_lets_the_next_one_start_and_is_not_repeated() -> None:
    async def story() -> None:
        held = asyncio.Event()

        async def hold(line: Line, message: Message) -> None:
            if message["msg"] == "hold":
                held.set()
            else:
                await echo(line, message)

        gateway = Gateway(hold)
        async with Client(await gateway.start(), in_flight=1) as me:
            call = asyncio.create_task(me.call("hold"))
            next_one = asyncio.create_task(me.call("ping", x=1))
            never = asyncio.create_task(me.call("never"))
            await held.wait()
            never.cancel()
            call.cancel()
            assert await next_one == {"x": 1}
            gateway.lines[0].cut()
            assert await me.call("ping", x=2) == {"x": 2}
            assert gateway.calls("hold") == [1] and gateway.calls("never") == []
        await gateway.stop()

    run(story)


def test_a_cancelled_join_is_followed_by_a_leave() -> None:
    async def story() -> None:
        joins: asyncio.Queue[tuple[Line, Message]] = asyncio.Queue()
        left = asyncio.Event()

        async def hold(line: Line, message: Message) -> None:
            if message["msg"] == "room.join":
                joins.put_nowait((line, message))
            else:
                left.set()

        gateway = Gateway(hold)
        async with Client(await gateway.start()) as me:
            join = asyncio.create_task(me.join("tea"))
            line, message = await joins.get()
            join.cancel()
            await asyncio.wait([join])
            line.say(msg="room.join", id=message["id"], status=0, seq=0)
            await left.wait()
            assert gateway.heard[-1] == {"msg": "room.leave", "room": "tea", "id": message["id"] + 1}
        await gateway.stop()

    run(story)


def test_an_unanswered_request_is_resent_with_the_same_id() -> None:
    async def story() -> None:
        async def cut_first(line: Line, message: Message) -> None:
            if len(gateway.lines) == 1:
                line.cut()
            else:
                await echo(line, message)

        states: list[State] = []
        gateway = Gateway(cut_first)
        async with Client(await gateway.start(), on_state=states.append) as me:
            assert await me.call("add", x=1) == {"x": 1}
            assert gateway.calls("add") == [1, 1]
        assert states == [State.READY, State.WAITING, State.READY, State.OVER]
        await gateway.stop()

    run(story)


@pytest.mark.parametrize(
    "noise",
    [b"\x00\xff\n", b"5\n", b"[]\n", b"<msg/>\n", b'{"msg":1}x\n', b'{"a":1,"a":2}\n', b"x" * (17 << 20)],
)
def test_invalid_bytes_close_the_connection_but_not_the_client(noise: bytes) -> None:
    async def story() -> None:
        async def noisy(line: Line, message: Message) -> None:
            if len(gateway.lines) == 1:
                line.writer.write(noise)
            else:
                await echo(line, message)

        gateway = Gateway(noisy)
        async with Client(await gateway.start()) as me:
            assert await me.call("add", x=1) == {"x": 1}
        await gateway.stop()

    run(story)


def test_a_client_without_gateways_is_refused() -> None:
    async def story() -> None:
        gateway = Gateway(echo)
        nowhere = await gateway.start()
        await gateway.stop()
        with pytest.raises(Unreachable, match=rf"tcp://{nowhere} within 1 s: .*[Cc]onn"):
            await Client(nowhere).open(timeout_s=1)
        gateway = Gateway(echo)
        with pytest.raises(Unreachable):
            await Client("ws://" + await gateway.start()).open(timeout_s=1)
        await gateway.stop()

    run(story)


def test_invalid_messages_are_refused_before_they_are_sent() -> None:
    async def story() -> None:
        gateway = Gateway(echo)
        async with Client(await gateway.start()) as me:
            for error, fields in (
                ("too_large", {"text": "x" * 500}),
                ("bad_message", {"x": float("nan")}),
                ("bad_message", {"no name": 1}),
                ("bad_message", {"x": 2**60}),
                ("bad_argument", {"id": 5}),
                ("too_large", dict.fromkeys("abcdefg", 0)),  # nine with `msg` and `id`
            ):
                with pytest.raises(ClientError) as raised:
                    await me.call("ping", **fields)
                assert raised.value.error == error
            assert await me.call("ping", text="x" * 400) == {"text": "x" * 400}
            assert await me.call("ping", **dict.fromkeys("abcdef", 0)) == dict.fromkeys("abcdef", 0)
        await gateway.stop()

    run(story)


def test_closing_fails_pending_calls() -> None:
    async def story() -> None:
        gateway = Gateway(silence)
        me = await Client(await gateway.start(), in_flight=1).open()
        sent, waiting = asyncio.create_task(me.call("a")), asyncio.create_task(me.call("b"))
        reading = asyncio.create_task(anext(me.events()))
        while not gateway.calls("a"):
            await asyncio.sleep(0.01)
        await me.close()
        with pytest.raises(SessionClosed) as raised:
            await sent
        assert raised.value.may_have_run
        with pytest.raises(SessionClosed) as raised:
            await waiting
        assert not raised.value.may_have_run
        with pytest.raises(StopAsyncIteration):
            await reading
        with pytest.raises(SessionOver):
            await me.call("c")
        assert gateway.heard[-1] == {"msg": "logout"}
        await gateway.stop()

    run(story)


def test_a_token_function_is_called_at_each_login() -> None:
    async def story() -> None:
        gateway = Gateway(echo)
        tokens = iter(["one", "two"])
        for token in ("one", "two"):
            async with Client(await gateway.start(), user="ann", token=lambda: next(tokens)):
                assert gateway.heard[1] == {"msg": "login", "user": "ann", "token": token}
            await gateway.stop()
            gateway = Gateway(echo)

    run(story)


@pytest.mark.parametrize(
    ("token", "error"),
    [(lambda: {}["token"], KeyError), (iter(()).__next__, RuntimeError), (object, ClientError)],
)
def test_a_token_function_error_is_raised_on_open(token: Any, error: type[Exception]) -> None:
    async def story() -> None:
        gateway = Gateway(echo)
        me = Client(await gateway.start(), token=token)
        with pytest.raises(error):
            await me.open(timeout_s=TEST_TIMEOUT_S)
        assert me.state is State.OVER and [message["msg"] for message in gateway.heard] in (
            [],
            ["hello"],
        )
        await gateway.stop()

    run(story)


def test_a_token_function_error_at_relogin_fails_pending_calls() -> None:
    async def story() -> None:
        async def forget(line: Line, message: Message) -> None:
            line.cut()

        gateway = Gateway(forget)
        gateway.forgets = True
        tokens = {"first": "one"}
        me = await Client(await gateway.start(), token=lambda: tokens.popitem()[1], login_again=True).open()
        reading = asyncio.create_task(anext(me.events()))
        with pytest.raises(SessionExpired):
            await me.call("cut")
        for waiting in (me.call("a"), reading, me.call("b")):
            with pytest.raises(KeyError):
                await waiting
        await me.close()
        await gateway.stop()

    run(story)


def test_the_client_connects_over_tls(tmp_path: Path) -> None:
    key, certificate = tmp_path / "key.pem", tmp_path / "cert.pem"
    openssl = shutil.which("openssl")
    if openssl is None:
        pytest.skip("openssl is not installed")
    curve = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "1")
    names = ("-subj", "/CN=localhost", "-addext", "subjectAltName=IP:127.0.0.1")
    files = ("-keyout", str(key), "-out", str(certificate))
    subprocess.run([openssl, "req", "-x509", *curve, *names, *files], check=True, capture_output=True)

    async def story() -> None:
        server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        server.load_cert_chain(certificate, key)
        gateway = Gateway(echo)
        where = "tls://" + await gateway.start(server)
        trusting = ssl.create_default_context(cafile=str(certificate))
        async with Client(where, tls=trusting) as me:
            assert await me.call("ping", x=1) == {"x": 1}
        with pytest.raises(Unreachable, match="certificate"):
            await Client(where).open(timeout_s=2)
        await gateway.stop()

    run(story)


def test_a_client_can_close_if_the_gateway_does_not_read() -> None:
    async def story() -> None:
        stuck = asyncio.Event()

        async def gateway(line: ServerConnection) -> None:
            async for text in line:
                asked = json.loads(text)
                if asked["msg"] in ("login", "session.resume", "logout"):
                    await line.send(json.dumps({"msg": asked["msg"], "status": 0, "resume": "t"}))
                elif asked["msg"] != "hello" and not stuck.is_set():
                    stuck.set()
                    line.transport.pause_reading()
                    await asyncio.sleep(60)

        listening = socket.socket()
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
        listening.bind(("127.0.0.1", 0))
        port = listening.getsockname()[1]
        names: dict[str, Any] = {"subprotocols": ["connserver.v1.json"], "max_queue": 1, "close_timeout": 0.1}
        server = await serve(gateway, sock=listening, **names)
        me = await Client(f"ws://127.0.0.1:{port}", silence_s=0.5).open()
        calls = [asyncio.create_task(me.call("a", text="x" * 60_000)) for _ in range(64)]
        await stuck.wait()
        await asyncio.sleep(1)
        try:
            async with asyncio.timeout(5):
                await me.close()
        finally:
            await asyncio.gather(*calls, return_exceptions=True)
            for task in asyncio.all_tasks() - {asyncio.current_task()}:
                task.cancel()
            server.close()

    asyncio.run(story())


def test_unsent_data_does_not_keep_a_dropped_connection_open(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transports, "CLIENT_LOGOUT_S", 0)

    async def story() -> None:
        loop, (ours, theirs) = asyncio.get_running_loop(), socket.socketpair()
        line = transports.LineTransport(lambda message: None, lambda reason, code: None)
        await loop.create_connection(lambda: line, sock=ours)
        for _ in range(200):  # far more than the kernel buffers
            line.send({"msg": "a", "text": "x" * 60_000})
        line.close()
        received = 0
        with theirs:
            theirs.setblocking(False)
            while data := await loop.sock_recv(theirs, 65_536):
                received += len(data)
        assert received < 200 * 60_000

    run(story)
