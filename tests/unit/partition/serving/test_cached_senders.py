"""What a room caches for its inputs and ticks follows every change of its viewers and plugins."""

from __future__ import annotations

from pathlib import Path

import pytest

from connserver import Context, Member, Plugin, RoomObject, every, method
from connserver.cluster.activity_page import ActivityReader, Source
from connserver.cluster.messages import RequestKind
from connserver.protocol.model import pack
from partition.serving import culprits
from tests.support.primary import PrimaryHarness

BOOT = 70
ANN, BOB, NEW_CONNECTION = 1, 2, 3


class Field:
    """A room with ann and bob, whose handlers record what a crash would be attributed to."""

    def __init__(self, folder: Path) -> None:
        self.blamed: dict[str, Source | None] = {}
        self.members: dict[str, Member] = {}
        self.primary = PrimaryHarness(folder, plugin=self._plugin(), digests={"game": "old"})
        self.group = self.primary.group
        self._page = ActivityReader(folder / "w-0.running")
        self.primary.open(BOOT)
        self.join("ann", ANN)
        self.join("bob", BOB)

    def _plugin(self) -> Plugin:
        plugin = Plugin("game", "1")

        def record(name: str) -> None:
            self.blamed[name] = self._page.source

        members = self.members

        @plugin.room("field")
        class Room(RoomObject):
            @method("field.run", fast=True)
            def run(self, ctx: Context, member: Member) -> None:
                record(member.name)
                members[member.name] = member

            @method("field.jump", fast=True)
            def jump(self, ctx: Context, member: Member) -> None:
                record(member.name)

            @every(hz=20)
            def tick(self, ctx: Context) -> None:
                record("tick")

        return plugin

    def join(self, user: str, connection: int) -> None:
        self.primary.login(user, connection)
        self.primary.call("room.join", connection, room="field", id=1)
        self.primary.commit()

    def play(self, *connections: int, name: str = "field.run") -> dict[str, Source | None]:
        """Run an input of each connection and the tick in one transaction, and return their sources."""
        self.primary.loop.run(0.1)
        self.primary.commit()
        self.blamed.clear()
        runs = self.group.dispatcher.runs
        for connection in connections:
            self.group.inputs.receive(BOOT, connection, pack(["field", 1, name, {}]))
        self.primary.loop.run(0.05)
        assert self.group.dispatcher.runs == runs + 1
        return dict(self.blamed)


@pytest.fixture
def field(tmp_path: Path) -> Field:
    return Field(tmp_path)


def sender_of(source: Source | None) -> int:
    assert source is not None
    return source[1]


def version_of(source: Source | None) -> int:
    assert source is not None
    return culprits.version_of(source[2])


def test_each_step_of_a_batch_is_attributed_to_its_own_sender_and_method(field: Field) -> None:
    running = field.play(ANN, BOB)
    assert field.play(BOB, ANN) == running
    jumping = field.play(ANN, BOB, name="field.jump")
    assert len({*running.values(), *jumping.values()}) == 5


def test_a_tick_is_attributed_to_the_member_who_is_first_now(field: Field) -> None:
    before = field.play(ANN, BOB)
    assert sender_of(before["tick"]) == sender_of(before["ann"])
    field.primary.call("room.leave", ANN, room="field", id=2)
    assert sender_of(field.play(BOB)["tick"]) == sender_of(before["bob"])


def test_after_a_reload_a_crash_is_attributed_to_the_new_code(field: Field) -> None:
    field.play(ANN, BOB)
    field.primary.quarantine.plugins_changed({"game": "new"})
    field.group.use(field.group.plugins)
    new_version = culprits.version_of(culprits.code_key("new", ""))
    assert [version_of(source) for source in field.play(ANN, BOB).values()] == [new_version] * 3


def test_an_input_gets_the_members_new_roles(field: Field) -> None:
    field.play(ANN)
    field.group.change_roles("ann", ["referee"], [])
    field.play(ANN)
    assert "referee" in field.members["ann"].roles


def test_an_input_gets_the_roles_of_the_members_other_sessions(field: Field) -> None:
    field.play(ANN)
    login = {"user": "ann", "roles": ["referee"], "encoding": 3, "message": {"msg": "login", "id": 0}}
    field.primary.send(RequestKind.LOGIN, login, NEW_CONNECTION)
    field.primary.call("room.join", NEW_CONNECTION, room="field", id=1)
    field.play(ANN)
    assert "referee" in field.members["ann"].roles
    field.primary.call("room.leave", NEW_CONNECTION, room="field", id=2)
    field.play(ANN)
    assert "referee" not in field.members["ann"].roles


def test_each_step_of_a_batch_is_counted_for_its_method(field: Field) -> None:
    field.play()
    names = ["field.run", "field.run", "field.jump", "field.run"]
    for name in names:
        field.group.inputs.receive(BOOT, ANN, pack(["field", 1, name, {}]))
    field.primary.loop.run(0.05)
    for name in names:
        _, *buckets = field.group.dispatcher.times[name].value()
        assert sum(buckets) == names.count(name)


def test_a_slow_input_in_a_batch_is_reported_under_its_name(field: Field) -> None:
    slow: list[tuple[str, float]] = []
    field.play()
    dispatcher = field.group.dispatcher
    dispatcher._on_slow = lambda method, milliseconds: slow.append((method.name, milliseconds))
    dispatcher.clock = lambda: 0.25 if "bob" in field.blamed else 0.0
    field.group.inputs.receive(BOOT, ANN, pack(["field", 1, "field.run", {}]))
    field.group.inputs.receive(BOOT, BOB, pack(["field", 1, "field.jump", {}]))
    field.primary.loop.run(0.05)
    assert slow == [("field.jump", 250.0)]
