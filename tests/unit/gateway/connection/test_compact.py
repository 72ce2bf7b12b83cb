"""State updates from a worker's encoder to the bytes on a client's socket, in the compact and plain forms."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import msgpack
import pytest

from connserver.cluster.messages import OutputKind, Outputs, RequestKind
from connserver.cluster.messages.updates import StateUpdate
from connserver.protocol.model import pack
from connserver.protocol.records import pack_record
from connserver.protocol.shared_changes import apply, difference
from gateway.connection.compact import MAX_ROOMS
from gateway.connection.delivery import Broadcast
from gateway.distribution import Distribution
from partition.features.sync.compact_form import SPARE_NAMES, CompactForm
from tests.support.gateway_connection import Clock, Wire, connected, fake_gateway

UPGRADE = (
    b"GET / HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Protocol: connserver.v1.%b\r\n\r\n"
)
TEXT, BINARY = 0x81, 0x82
NOW_MS = 1_790_000_000_123
ROOM = "match:k3f9"


class Gateway:
    """Real client connections, and a worker that packs updates for them."""

    def __init__(self) -> None:
        self.loop = Clock()
        self.parts = fake_gateway(self.loop)
        self.hints: list[tuple[int, RequestKind, bytes]] = []
        self.link: Any = SimpleNamespace(group=0, boot=7, add_hint=lambda *hint: self.hints.append(hint))
        self.parts.inputs.flush = lambda group: None
        self.distribution = Distribution(
            self.parts.loop,
            self.parts.clients,
            self.parts.writers,
            [],
            self.parts.counts,
            self.parts.context,
            self.parts.inputs,
        )
        self.forms: dict[str, CompactForm] = {}

    def end_turn(self) -> None:
        while self.loop.calls:
            self.loop.calls.pop(0)._run()

    def output(self, kind: OutputKind, targets: list[Reader], body: bytes) -> None:
        outputs = Outputs(1, 1, 0, 0, 0, [[reader.number for reader in targets]], [int(kind)], [0], [body])
        self.distribution.outputs(self.link, outputs)

    def update(
        self, targets: list[Reader], change: Any, acks: dict[Reader, int] | None = None, room: str = ROOM
    ) -> dict[str, Any]:
        """Send a change, and return its plain message."""
        message = {"msg": "room.shared", "room": room, "t": NOW_MS / 1000, **change}
        compact, names = self.forms.setdefault(room, CompactForm()).pack(NOW_MS, change)
        by_connection = {reader.number: ack for reader, ack in (acks or {}).items()}
        update = StateUpdate(
            room, pack(message), compact, names, {7: by_connection, 8: dict.fromkeys(range(99), 1)}
        )
        self.output(OutputKind.STATE, targets, pack_record(update))
        return message


class Reader:
    """A WebSocket client that follows docs/reference/protocol.md."""

    def __init__(self, gateway: Gateway, *, is_json: bool = True, **hello: Any) -> None:
        self.gateway, self.wire, self.is_json = gateway, Wire(), is_json
        self.protocol = connected(gateway.parts, self.wire)
        self.number = self.protocol.number
        self.tables: dict[int, dict[int, str]] = {}
        self.sizes: list[int] = []
        """Of the compact updates."""
        self.packed_maps = 0
        """How many messages a JSON client has received as MessagePack maps."""
        self._count = 0 if hello.get("numbers") else None
        self._parts = b""
        self.protocol.data_received(UPGRADE % (b"json" if is_json else b"msgpack"))
        self.wire.written = b""
        message = {"msg": "hello", **hello}
        self.send(json.dumps(message).encode() if is_json else msgpack.packb(message))
        assert [reply["status"] for reply in self.read()] == [0]
        self.protocol.machine._step("login")
        self.protocol.bound()

    def send(self, payload: bytes) -> None:
        header = bytes((TEXT if self.is_json else BINARY, 0x80 | len(payload), 0, 0, 0, 0))
        self.protocol.data_received(header + payload)

    def read(self) -> list[dict[str, Any]]:
        """The new messages, with compact updates expanded."""
        self.gateway.end_turn()
        messages = []
        for opcode, payload in self._frames():
            is_compact = payload[0] & 0xF0 == 0x90
            is_frame = self.is_json and payload[0] & 0xF0 == 0x80 and b"realm:" in payload
            assert opcode == (TEXT if self.is_json and not (is_compact or is_frame) else BINARY)
            if payload == b"?":
                self.send(payload)
            elif is_frame:
                self.packed_maps += 1
                messages.append(msgpack.unpackb(payload))
            elif is_compact:
                self.sizes.append(len(payload))
                messages.append(self._expand(msgpack.unpackb(payload, strict_map_key=False)))
            elif payload[:1] == b"+":
                self._parts += payload[1:]
            else:
                whole, self._parts = self._parts + payload.removeprefix(b"="), b""
                messages.append(json.loads(whole) if self.is_json else msgpack.unpackb(whole))
                if self._count is not None:
                    self._count += 1
                    assert messages[-1].pop("#") == self._count
        return messages

    def _frames(self) -> Iterator[tuple[int, bytes]]:
        while data := self.wire.written:
            size, start = (data[1], 2) if data[1] < 126 else (int.from_bytes(data[2:4]), 4)
            self.wire.written = data[start + size :]
            yield data[0], data[start : start + size]

    def _expand(self, items: list[Any]) -> dict[str, Any]:
        if self._count is not None:
            self._count += 1
            assert items.pop(0) == self._count
        message: dict[str, Any] = {"ack": items.pop()} if type(items[-1]) is int else {}
        room, time, changed, gone, names = [*items, None, None][:5]
        if names and 0 in names:
            self.tables[room] = {}
        table = self.tables[room]
        assert table.keys().isdisjoint(names or ()), "a name is defined once in a table"
        table.update(names or {})

        def named(value: Any) -> Any:
            if type(value) is dict:
                return {table[number]: named(item) for number, item in value.items()}
            return [named(item) for item in value] if type(value) is list else value

        assert time == NOW_MS % 2**32
        message |= {"msg": "room.shared", "room": table[0], "t": NOW_MS / 1000}
        if gone:
            message["gone"] = [[table[number] for number in path] for path in gone]
        return {**message, "set": named(changed)} if changed else message


def pawns(count: int, x: float = 0.25) -> dict[str, Any]:
    return {"set": {"pawns": {f"player-{index}": {"x": x + index, "y": 2.5} for index in range(count)}}}


HELLOS: list[dict[str, Any]] = [
    {},
    {"numbers": True},
    {"is_json": False},
    {"compact": True},
    {"compact": True, "numbers": True, "unread_bytes": 1 << 20},
    {"is_json": False, "short": True},
    {"is_json": False, "short": True, "numbers": True},
]


@pytest.mark.parametrize("seed", range(3))
def test_every_client_reads_the_same_changes_and_its_own_acknowledgement(seed: int) -> None:
    gateway, chance = Gateway(), random.Random(seed)
    readers = [Reader(gateway, **hello) for hello in HELLOS]
    for _ in range(150):
        if chance.random() < 0.05:
            gateway.forms.clear()  # a failover: the new worker numbers the names differently
        keys = chance.sample(["ann", "bob", "x", ROOM, "zoë", "eve"], chance.randrange(4))
        entries = {key: {"x": chance.randrange(99) / 4, "path": [{key: 1}, [None, "a"]]} for key in keys}
        change: dict[str, Any] = {"set": {"pawns": entries}} if keys else {}
        if chance.random() < 0.3:
            change["gone"] = [["pawns", f"gone-{chance.randrange(5)}"]]
        targets = chance.sample(readers, 4)
        acks = {
            reader: chance.choice([1, 127, 128, 255, 256, 65_535, 65_536, 2**40]) for reader in targets[:2]
        }
        message = gateway.update(targets, change, acks, room=chance.choice([ROOM, "lobby"]))
        for reader in readers:
            own = {"ack": acks[reader]} if reader in acks else {}
            assert reader.read() == ([message | own] if reader in targets else [])
    assert [bool(reader.sizes) for reader in readers] == [False] * 3 + [True] * 4


def test_sizes_of_the_usual_updates() -> None:
    gateway = Gateway()
    compact, short = Reader(gateway, compact=True), Reader(gateway, is_json=False, short=True)
    for x in (0.1, 0.2):
        gateway.update([compact], pawns(4, x), {compact: 17})
        gateway.update([short], pawns(10, x))
        compact.read(), short.read()
    assert (compact.sizes[1], short.sizes[1]) == (67, 150)


@pytest.mark.parametrize("large", [1_790_000_000.123, [[-65_536.001]]])
def test_a_large_float_keeps_its_precision(large: Any) -> None:
    gateway = Gateway()
    reader = Reader(gateway, compact=True)
    message = gateway.update([reader], {"set": {"shots": {"a": large}}})
    assert reader.read() == [message]
    gateway.update([reader], {"set": {"shots": {"a": 0.1}}})
    assert 0.1 != reader.read()[0]["set"]["shots"]["a"] == pytest.approx(0.1)


def test_a_client_gets_only_the_names_in_its_own_updates() -> None:
    gateway = Gateway()
    ann, bob = Reader(gateway, compact=True), Reader(gateway, compact=True)
    gateway.update([ann], {"set": {"pawns": {"hidden": 1}}})
    gateway.update([ann, bob], {"set": {"pawns": {"visible": 1}}})
    bob.read()
    assert set(bob.tables[1].values()) == {ROOM, "pawns", "visible"}


def test_tables_stay_bounded_while_keys_come_and_go() -> None:
    gateway = Gateway()
    reader, state = Reader(gateway, compact=True), dict[str, Any]()
    for shot in range(4 * SPARE_NAMES):
        present: Any = {"shots": {f"shot-{index}": {"x": shot} for index in range(shot, shot + 5)}}
        gateway.update([reader], difference(state, present, splice=False))
        form = gateway.forms[ROOM]
        if form.is_full:
            form.trim(present)
        apply(state, *reader.read())
        assert state == present
        assert max(len(form.numbers), len(reader.tables[1])) < SPARE_NAMES + 20


def test_a_connection_reuses_room_numbers() -> None:
    gateway = Gateway()
    reader = Reader(gateway, compact=True)
    for index in [*range(3 * MAX_ROOMS), 0]:
        message = gateway.update([reader], pawns(1), room=f"match:{index}")
        assert reader.read() == [message]
    assert len(reader.tables) == MAX_ROOMS


def test_a_snapshot_starts_a_new_table() -> None:
    gateway = Gateway()
    reader = Reader(gateway, compact=True)
    gateway.update([reader], pawns(2))
    gateway.output(
        OutputKind.EVENT, [reader], pack({"msg": "room.shared", "room": ROOM, "all": True, "inputs": []})
    )
    reader.read()
    reader.tables.clear()
    message = gateway.update([reader], pawns(2))
    assert reader.read() == [message]


def test_the_worker_is_told_which_clients_read_no_compact_updates() -> None:
    gateway = Gateway()
    plain, compact = Reader(gateway), Reader(gateway, compact=True)
    whole: Any = {"msg": "room.shared", "room": ROOM, "all": True}
    gateway.output(OutputKind.EVENT, [plain], pack(whole))  # a room without `inputs` needs no hint
    for reader in (plain, compact):
        gateway.output(OutputKind.EVENT, [reader], pack({**whole, "inputs": []}))
    assert gateway.hints == [(plain.number, RequestKind.PLAIN_UPDATES, pack({"room": ROOM}))]
    message: Any = {"msg": "room.shared", "room": ROOM, "t": 1.5, **pawns(1)}
    gateway.output(OutputKind.STATE, [compact], pack_record(StateUpdate(ROOM, pack(message), b"", b"", {})))
    assert compact.read()[-1] == message


@pytest.mark.parametrize("hello", HELLOS)
def test_a_blocked_client_gets_the_merged_changes_and_the_latest_acknowledgement(hello: Any) -> None:
    gateway = Gateway()
    reader = Reader(gateway, **hello)
    reader.protocol.pause_writing()
    gateway.update([reader], pawns(3), {reader: 4})
    gateway.update([reader], pawns(3, 1.5), {reader: 5})
    last = gateway.update([reader], pawns(3, 2.5))
    assert reader.read() == []
    reader.protocol.resume_writing()
    assert reader.read() == [last | {"ack": 5}]
    message = gateway.update([reader], pawns(3))
    assert reader.read() == [message]


@pytest.mark.parametrize("hello", [*HELLOS, {"compact": True, "unread_bytes": 1 << 20}])
def test_frames_of_a_world_arrive_as_they_are_or_merged(hello: Any) -> None:
    gateway = Gateway()
    reader = Reader(gateway, **hello)
    head: Any = {"msg": "room.shared", "room": "realm:main:0,0.1", "t": 1.5}
    first = head | {"ack": 4, "set": {"near": {"a": [0, [1, 0, 5, 5]]}}}
    gateway.output(OutputKind.FRAME, [reader], pack(first))
    assert reader.read() == [first]
    assert reader.packed_maps == (hello.get("compact", False) and not hello.get("numbers"))
    reader.protocol.pause_writing()
    gateway.output(OutputKind.FRAME, [reader], pack(first | {"ack": 5}))
    gateway.output(OutputKind.FRAME, [reader], pack(head | {"set": {"own": [4.0]}}))
    assert reader.read() == []
    reader.protocol.resume_writing()
    assert reader.read() == [head | {"ack": 5, "set": first["set"] | {"own": [4.0]}}]


@pytest.mark.parametrize("hello", [{}, {"compact": True}])
def test_an_update_is_written_at_once_but_overtakes_nothing(hello: Any) -> None:
    gateway = Gateway()
    reader = Reader(gateway, **hello)
    first = gateway.update([reader], pawns(1))
    assert reader.wire.written and not gateway.loop.calls
    gateway.output(OutputKind.EVENT, [reader], pack({"msg": "room.message"}))
    second = gateway.update([reader], pawns(2))
    assert reader.read() == [first, {"msg": "room.message"}, second]


def test_an_update_that_the_window_splits_is_sent_as_json() -> None:
    gateway = Gateway()
    reader = Reader(gateway, compact=True, unread_bytes=16_384)
    messages = [gateway.update([reader], pawns(count)) for count in (200, 2)]
    assert reader.read() == messages and len(reader.sizes) == 1


@pytest.mark.parametrize("hello", [{}, {"parts": True}, {"unread_bytes": 1 << 18}])
def test_long_json_comes_in_small_parts_only_if_the_client_reads_parts(hello: dict[str, Any]) -> None:
    reader, reply = Reader(Gateway(), **hello), {"msg": "load", "status": 0, "text": "é" * 10_000}
    reader.protocol.writer.send(reply)
    reader.protocol.writer.send_broadcast(Broadcast(pack(reply)))
    reader.protocol.writer.flush()
    assert (reader.wire.written.count(b"+"), reader.read()) == (4 if hello else 0, [reply, reply])


def test_an_update_is_written_at_once_behind_the_held_replies() -> None:
    gateway, reply = Gateway(), {"msg": "go", "status": 0}
    reader = Reader(gateway)
    assert reader.protocol.writer.hold(Broadcast(pack(reply)))
    message = gateway.update([reader], pawns(1))
    assert reader.wire.written
    reader.protocol.writer.release()
    assert reader.read() == [reply, message]


@pytest.mark.parametrize("earlier_updates", [0, 1])
def test_a_room_that_was_quiet_for_weeks_sends_its_full_time_once(earlier_updates: int) -> None:
    gateway = Gateway()
    reader = Reader(gateway, compact=True)
    for _ in range(earlier_updates):
        assert [gateway.update([reader], pawns(1))] == reader.read()
    for _ in range(2):
        gateway.loop.now += 25 * 86_400
        for room in (ROOM, "another"):
            reader.sizes.clear()
            for compact_updates in (0, 1):
                assert [gateway.update([reader], pawns(1), room=room)] == reader.read()
                assert len(reader.sizes) == compact_updates


def test_datagrams_for_a_blocked_client_are_dropped() -> None:
    gateway = Gateway()
    reader = Reader(gateway)
    datagram: Any = {"msg": "room.datagram", "room": "relay:k3", "peer": 2, "data": b"abc"}
    reader.protocol.pause_writing()
    gateway.output(OutputKind.DATAGRAM, [reader], pack(datagram))
    reader.protocol.resume_writing()
    gateway.output(OutputKind.DATAGRAM, [reader], pack(datagram | {"peer": 3}))
    assert [message["peer"] for message in reader.read()] == [3]


def test_only_the_receiver_of_a_datagram_gets_the_byte_rate_of_a_relay() -> None:
    gateway = Gateway()
    peer = Reader(gateway)
    other = Reader(gateway)
    datagram: Any = {"msg": "room.datagram", "room": "relay:k3", "peer": 2, "data": b"abc"}
    gateway.output(OutputKind.DATAGRAM, [peer], pack(datagram))
    rates = gateway.parts.context.rates
    for reader, bytes_per_s in ((peer, 262_144), (other, 65_536)):
        allowance = reader.protocol.machine.allowance
        allowance.bytes = -bytes_per_s
        assert allowance.wait_s(rates) == 1
        allowance.refill(rates, allowance.refilled_at + 2)
        assert allowance.bytes == pytest.approx(bytes_per_s)
