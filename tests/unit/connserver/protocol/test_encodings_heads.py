"""The `msg` and `id` of messages that cannot be decoded."""

from __future__ import annotations

import random
from typing import Any

import msgpack
import pytest

from connserver.errors import ClientError
from connserver.limits import Limits
from connserver.protocol.encodings import Encoding, decode, encode, read_head

CLASSIC, XML, JSON, MSGPACK = Encoding
PING = {"msg": "ping", "id": 41}
TEXT_PING = {"msg": "ping", "id": "41"}


@pytest.mark.parametrize(
    "rest",
    [
        b'"text":"a\\u000bb"}',
        b'"text":"a\x0bb"}',
        b'"text":"a\0b"}',
        b'"text":"caf\xe9"}',
        b'"steam":76561190000000001}',
        b'"my text":1}',
        b'"my \\"text\\"":"\\\\"}',
        b'"at":[1,{"id":5,"msg":"no"}],"":0}',
        b'"at":' + b"[" * 90 + b"]" * 90 + b"}",
        b'"text":"a","text":"b"}',
        b'"x":NaN}',
        b"}",
        b'"text":"no end',
        b'"text":"no end\\',
        b"text:5}",
    ],
)
def test_the_head_is_recovered_from_invalid_json(rest: bytes) -> None:
    for data in (b'{"msg":"ping","id":41,' + rest, b'{ "id" :\t41 , "x":{"id":7},\r\n"msg": "ping",' + rest):
        with pytest.raises(ClientError):
            decode(JSON, data, Limits())
        assert read_head(JSON, data) == PING


@pytest.mark.parametrize(
    ("data", "head"),
    [
        (b'{"msg":"ping","id":41', PING),
        (b'{"msg":"ping","id":"a b","":0}', {"msg": "ping", "id": "a b"}),
        (b'{"msg":"ping","id":-7.0,"":0}', {"msg": "ping", "id": -7.0}),
        (b'{"id":76561190000000001}', {"id": 76561190000000001}),
        (b'{"msg":"say hello","id":1}', {"msg": "say hello", "id": 1}),
        # what cannot be known or sent is left out
        (b'{"msg":"ping","id":1,"id":2}', {"msg": "ping"}),
        (b'{"msg":5,"id":[1]}', {}),
        (b'{"msg":"a\\u000bb","id":"\\ud800"}', {}),
        (b'{"msg":"ping","id":NaN}', {"msg": "ping"}),
        (b'{"msg":"ping","id":1e999}', {"msg": "ping"}),
        (b'{"msg":"ping","id":' + b"9" * 5_000 + b"}", {"msg": "ping"}),
        (b'[{"msg":"ping","id":1}]', {}),
        (b'"msg"', {}),
        (b"{", {}),
    ],
)
def test_the_head_of_unusual_json(data: bytes, head: Any) -> None:
    assert read_head(JSON, data) == head


@pytest.mark.parametrize(
    ("data", "head"),
    [
        (b"msg:ping\nid:41\nfoo", TEXT_PING),
        (b"foo\r\nmsg:ping\r\nid:41", TEXT_PING),
        (b"\xef\xbb\xbfmsg:ping\nid:41\nfoo", TEXT_PING),
        (b"text:\xe9\nmsg:ping\nx.id:5\nid:4%31", TEXT_PING),
        (b"msg:ping\nid:1\nid:2", {"msg": "ping"}),
        (b"msg:%ff\nid:\xff", {}),
    ],
)
def test_the_head_is_recovered_from_invalid_classic(data: bytes, head: Any) -> None:
    with pytest.raises(ClientError):
        decode(CLASSIC, data, Limits())
    assert read_head(CLASSIC, data) == head


@pytest.mark.parametrize(
    "data",
    [
        b'<msg method="ping" id="41" text="Tom & Jerry"/>',
        b'<msg method="ping" id="41" text="a\x0bb"/>',
        b'<msg method="ping" id="41" text="a&#11;b"/>',
        b'<msg method="ping" id="41" text="a&nbsp;b"/>',
        b'<msg method="ping" id="41"><text>caf\xe9</text></msg>',
        b'<msg method="ping" id="41"><text>a < b</text></msg>',
        b'<msg method="ping"><id>41</id><at><id>5</id></at>text</msg>',
        b'<msg id="4&#49;" method="ping"',
    ],
)
def test_the_head_is_recovered_from_invalid_xml(data: bytes) -> None:
    with pytest.raises(ClientError):
        decode(XML, data, Limits())
    assert read_head(XML, data) == (TEXT_PING if data.endswith(b">") else {})


@pytest.mark.parametrize(
    ("data", "head"),
    [
        (msgpack.packb({**PING, "text": "a\x0bb"}), PING),
        (msgpack.packb({**PING, "at": {"id": 5}, "steam": 2**60}), PING),
        (msgpack.packb({"at": [1], "": 0, **PING}), PING),
        (msgpack.packb({**PING, "text": "no end"})[:-1], PING),
        (msgpack.packb({**PING, "when": msgpack.Timestamp(0)}), PING),
        (msgpack.packb({"msg": "ping", "id": 2**60}), {"msg": "ping", "id": 2**60}),
        (msgpack.packb({"msg": "ping", "id": {"id": 5}, "": 0}), {"msg": "ping"}),
        (b"\x83\xa3msg\xa4ping\xa2id\x01\xa2id\x02", {"msg": "ping"}),
        (b"\x82\xd9\x03msg\xa4ping\xa2id", {"msg": "ping"}),
        (b"\x91\xa2id", {}),
        (b"", {}),
    ],
)
def test_the_head_is_recovered_from_invalid_msgpack(data: bytes, head: Any) -> None:
    with pytest.raises(ClientError):
        decode(MSGPACK, data, Limits())
    assert read_head(MSGPACK, data) == head


@pytest.mark.parametrize("encoding", Encoding)
def test_a_truncated_value_is_not_recovered(encoding: Encoding) -> None:
    whole = encode(encoding, {"a": {"id": 5}, "msg": "ping", "id": 4123, "b": "x"})
    head = {"msg": "ping", "id": 4123 if encoding in (JSON, MSGPACK) else "4123"}
    found = [read_head(encoding, whole[:size], is_whole=False) for size in range(len(whole) + 1)]
    assert found[0] == {} and found[-1] == head
    assert all(part.items() <= head.items() for part in found)


@pytest.mark.parametrize("encoding", Encoding)
def test_hostile_bytes_never_raise_and_never_take_minutes(encoding: Encoding) -> None:
    chance = random.Random(int(encoding))
    good = encode(encoding, {"msg": "ping", "id": 7, "at": [1, {"id": 5}], "text": 'a "quoted" text'})
    for _ in range(2_000):
        data = bytearray(good)
        for _ in range(chance.randint(1, 4)):
            data[chance.randrange(len(data))] = chance.randrange(256)
        read_head(encoding, bytes(data), is_whole=chance.random() < 0.5)
    for unit in (
        b'"',
        b'\\"',
        b'"\\',
        b"[",
        b'"a":',
        b"&",
        b"id:1\n",
        b"<a>",
        b"\x91",
        b"\xdf",
        b"\xdd\0\0\xff\xff",
    ):
        read_head(encoding, b'{"' + unit * (65_000 // len(unit)))
        read_head(encoding, b"\x81" + unit * (65_000 // len(unit)))
        read_head(encoding, b"<msg>" + unit * (65_000 // len(unit)))
