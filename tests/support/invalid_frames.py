"""Sends random invalid input in every encoding to a gateway, repeatably by a seed.

It is too large, incomplete, not UTF-8, deeply nested or malformed, or has unknown methods or wrong arguments.
"""

from __future__ import annotations

import asyncio
import base64
import json
import random
import struct
from collections import Counter
from collections.abc import Callable

from connserver.errors import ERROR_CODES

FRAMES_A_CONNECTION = 40
WAIT_S = 2.0
MAX_PARTIAL_BYTES = 1_000

Make = Callable[[random.Random], bytes]


def text(dice: random.Random, longest: int = 60) -> str:
    return "".join(
        chr(dice.choice([dice.randrange(32, 127), dice.randrange(160, 0x3000)]))
        for _ in range(dice.randrange(longest))
    )


def noise(dice: random.Random) -> bytes:
    return dice.randbytes(dice.randrange(1, 200)).replace(b"\0", b"\1")


def mutated(good: bytes) -> Make:
    def make(dice: random.Random) -> bytes:
        data = bytearray(good)
        for _ in range(dice.randrange(1, 5)):
            data[dice.randrange(len(data))] = dice.randrange(1, 256)
        return bytes(data)

    return make


XML: list[Make] = [
    lambda dice: b"<msg method='ping'" + noise(dice),
    lambda dice: b"<" + noise(dice),
    lambda dice: (
        b'<!DOCTYPE m [<!ENTITY a "aaaa"><!ENTITY b "&a;&a;&a;&a;">]><msg method="ping"><t>&b;</t></msg>'
    ),
    lambda dice: b'<!DOCTYPE m SYSTEM "file:///etc/passwd"><msg method="ping"/>',
    lambda dice: b'<msg method="ping">' + b"<a>" * dice.randrange(33, 3000),
    lambda dice: b'<msg method="ping"><!-- never closed',
    lambda dice: b'<msg method="ping"><![CDATA[ never closed',
    lambda dice: b'<msg method="ping"><?php exit ?></msg>',
    lambda dice: b'<msg method="ping" a="1" a="2"/>',
    lambda dice: b'<msg method="ping">text<b/>mixed</msg>',
    lambda dice: b"<msg method='ping'>\xff\xfe</msg>",
    lambda dice: b"<?xml version='1.0' encoding='utf-7'?><msg method='ping'/>",
    lambda dice: f"<msg method='no.{dice.randrange(10**6)}'/>".encode(),
    mutated(b'<msg method="ping" id="5"><text>hello &amp; more</text></msg>'),
]
JSON: list[Make] = [
    lambda dice: b"{" + noise(dice).replace(b"\n", b" "),
    lambda dice: b'{"msg":"ping","a":' + b"[" * dice.randrange(33, 4000),
    lambda dice: b'{"msg":"ping","a":' + b'{"a":' * dice.randrange(33, 2000),
    lambda dice: b'{"msg":"ping","a":1,"a":2}',
    lambda dice: b'{"msg":"ping","a":1e999}',
    lambda dice: b'{"msg":"ping","a":NaN}',
    lambda dice: b'{"msg":"ping","a":"\\ud800"}',
    lambda dice: b'{"msg":"ping","a":"\\u0000"}',
    lambda dice: b'{"msg":"ping","a":%d}' % dice.randrange(2**53, 2**80),
    lambda dice: b'{"msg":5}',
    lambda dice: b'{"no":"msg"}',
    lambda dice: b'{"msg":"ping","a":"\xff\xfe"}',
    lambda dice: b'{"msg":"ping",' + b",".join(b'"f%d":1' % n for n in range(65)) + b"}",
    lambda dice: json.dumps({"msg": f"no.such{dice.randrange(10**6)}", "t": text(dice)}).encode(),
    lambda dice: json.dumps({"msg": "room.join", "room": dice.choice([5, None, [], "", "x" * 500])}).encode(),
    lambda dice: json.dumps({"msg": "login", "user": dice.choice([5, None, [], {}, "\u200b" * 3])}).encode(),
    lambda dice: b'{"msg":"ping","text":"' + b"x" * dice.randrange(70_000, 90_000) + b'"}',
    mutated(b'{"msg":"ping","id":5,"text":"hello"}'),
]
CLASSIC: list[Make] = [
    lambda dice: b"msg" + noise(dice),
    lambda dice: b"msg:ping\nmsg:ping\n",
    lambda dice: b"msg:ping\n" + b".".join([b"a"] * dice.randrange(40, 2000)) + b":1\n",
    lambda dice: b"msg:ping\nno colon\n",
    lambda dice: b"msg:ping\na:\xff\xfe\n",
    lambda dice: b"msg:ping\n" + b"".join(b"f%d:1\n" % n for n in range(70)),
    lambda dice: b"msg:ping\ntags.%d:x\n" % dice.randrange(1, 10**12),
    lambda dice: b"msg:ping\n1bad:x\n",
    lambda dice: f"msg:no.{text(dice, 20)}\n".encode(),
    lambda dice: b"m" * dice.randrange(70_000, 90_000),
    mutated(b"msg:ping\nid:5\ntext:hello\n"),
]
FLOODS: list[Make] = [lambda dice: b"\0" * dice.randrange(1_000, 60_000), lambda dice: b"{" + b"\0" * 5_000]
WEBSOCKET: list[Make] = [
    lambda dice: frame(1, dice.choice(JSON)(dice)),
    lambda dice: frame(2, dice.choice(CLASSIC)(dice) + b"\0"),
    lambda dice: frame(dice.randrange(3, 8), b"x"),
    lambda dice: frame(1, b"\xff\xfe\xfd"),
    lambda dice: frame(9, b"p" * 126),
    lambda dice: bytes([0x81, 5]) + b"plain",
    lambda dice: bytes([0x81, 0xFF]) + struct.pack(">Q", 2**62) + dice.randbytes(8),
    lambda dice: frame(1, b'{"msg":"pi', final=False) + frame(1, b'ng"}'),
    noise,
]
RAW: list[tuple[bytes, list[Make]]] = [(b"\0", XML), (b"\n", JSON), (b"\0", CLASSIC), (b"", FLOODS)]


def frame(opcode: int, payload: bytes, *, final: bool = True) -> bytes:
    """A masked client frame."""
    mask = b"\x11\x22\x33\x44"
    size = len(payload)
    head = bytes([(0x80 if final else 0) | opcode])
    if size < 126:
        head += bytes([0x80 | size])
    elif size < 65536:
        head += bytes([0x80 | 126]) + struct.pack(">H", size)
    else:
        head += bytes([0x80 | 127]) + struct.pack(">Q", size)
    return head + mask + bytes(byte ^ mask[index % 4] for index, byte in enumerate(payload))


class Run:
    """The state that all lanes share; a lane uses one connection after another."""

    def __init__(self, endpoint: str, frames: int, seed: int) -> None:
        host, _, port = endpoint.rpartition(":")
        self.address = (host, int(port))
        self.left = frames
        self.sent = 0
        self.seed = seed
        self.errors: Counter[str] = Counter()
        self.strange: list[str] = []

    async def lane(self, number: int) -> None:
        dice = random.Random(f"{self.seed}/{number}")
        while self.left > 0:
            try:
                await asyncio.wait_for(self.connection(dice), 30)
            except ConnectionError, asyncio.IncompleteReadError:
                pass

    async def connection(self, dice: random.Random) -> None:
        reader, writer = await asyncio.open_connection(*self.address)
        websocket = dice.random() < 0.25
        terminator, makers = dice.choice(RAW)
        if websocket:
            await self.upgrade(reader, writer, dice)
            terminator, makers = b"", WEBSOCKET
        elif dice.random() < 0.5 and makers is JSON:
            writer.write(b'{"msg":"login","user":"hostile%d"}\n' % dice.randrange(50))
        reading = asyncio.create_task(self.read(reader, websocket))
        try:
            for _ in range(dice.randrange(1, FRAMES_A_CONNECTION)):
                if self.left <= 0 or reading.done():
                    break
                self.left -= 1
                self.sent += 1
                writer.write(dice.choice(makers)(dice) + terminator)
                await asyncio.wait_for(writer.drain(), WAIT_S)
            await self.leave(writer, reading, dice)
        except TimeoutError, ConnectionError:
            pass
        finally:
            reading.cancel()
            writer.close()

    async def leave(
        self, writer: asyncio.StreamWriter, reading: asyncio.Task[None], dice: random.Random
    ) -> None:
        """Close the connection in one of three ways: half-closed, within a message, or at once."""
        ending = dice.randrange(3)
        if ending == 0 and writer.can_write_eof():
            writer.write_eof()
            await asyncio.wait([reading], timeout=WAIT_S)
        elif ending == 1:
            writer.write(b'{"msg":"never finis')
            await asyncio.sleep(0)

    async def upgrade(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, dice: random.Random
    ) -> None:
        key = base64.b64encode(dice.randbytes(16)).decode()
        request = (
            f"GET / HTTP/1.1\r\nHost: {self.address[0]}:{self.address[1]}\r\nUpgrade: websocket\r\n"
            f"Connection: Upgrade\r\nSec-WebSocket-Key: {key}\r\nSec-WebSocket-Version: 13\r\n\r\n"
        )
        writer.write(request.encode())
        await reader.readuntil(b"\r\n\r\n")

    async def read(self, reader: asyncio.StreamReader, websocket: bool) -> None:
        rest = b""
        while data := await reader.read(65536):
            if websocket:
                for code in ERROR_CODES:
                    self.errors[code] += data.count(b'"error":"%s"' % code.encode())
                continue
            *parts, rest = (rest + data).replace(b"\n{", b"\0{").split(b"\0")
            for part in parts:
                self.note(part.strip())
            rest = rest[-MAX_PARTIAL_BYTES:]

    def note(self, part: bytes) -> None:
        """Count the error of a reply; keep the reply if the protocol has no such error."""
        if part.startswith(b"<"):
            begin, end = b' error="', b'"'
        elif part.startswith(b"{"):
            begin, end = b'"error":"', b'"'
        else:
            begin, end = b"\nerror:", b"\n"
        at = part.find(begin)
        if at < 0:
            return
        code = part[at + len(begin) :].split(end)[0].decode(errors="replace")
        self.errors[code] += 1
        if code not in ERROR_CODES and len(self.strange) < 5:
            self.strange.append(part[:200].decode(errors="replace"))
