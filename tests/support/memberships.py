"""Random joins, leaves and failures, checked against a model of who is in which room."""

from __future__ import annotations

from typing import Any

from connserver import Context, Member, Plugin, Refused, RoomObject, method, shared
from partition.group import Group
from partition.loading.assembly import assemble
from tests.support.partition_mesh import Mesh

plugin = Plugin("game", version="1")


class Table(RoomObject):
    names: dict[str, int] = shared({})
    kicked: list[str] = shared([])

    def on_join(self, ctx: Context, member: Member) -> None:
        if member.name in self.kicked:
            raise Refused("kicked", "not again")
        self.names[member.key] = 0

    def on_leave(self, ctx: Context, member: Member) -> None:
        del self.names[member.key]

    @method("table.lock")
    def lock(self, ctx: Context, member: Member, is_locked: bool) -> None:
        if is_locked:
            ctx.room().lock()
        else:
            ctx.room().unlock()

    @method("table.kick")
    def kick(self, ctx: Context, member: Member, name: str) -> None:
        for other in ctx.room().members():
            if other.name == name:
                self.kicked.append(name)
                ctx.room().leave(other.user)


@plugin.room("duel", members=(2, 2))
class Duel(Table):
    started: int = shared(0)

    def on_start(self, ctx: Context) -> None:
        assert all(member.online for member in ctx.room().members())
        self.started += 1


@plugin.room("club")
class Club(Table):
    pass


ROOMS = ("duel", "club", "lobby")


class Evening:
    """A world whose players act at random."""

    def __init__(self, seed: int) -> None:
        self.mesh = Mesh(assemble([plugin]), 3, seed)
        self.dice = self.mesh.dice
        self.players = [self.mesh.enter(name) for name in ("ann", "ann", "bob", "cid", "dan", "eve", "eve")]

    def act(self) -> None:
        """Perform one random action, and deliver some messages."""
        dice, mesh, player = self.dice, self.mesh, self.dice.choice(self.players)
        act = dice.random()
        if not player.connected:
            mesh.resume(player)
        elif act < 0.5:
            for _ in range(dice.choice((1, 1, 2, 3))):
                mesh.ask(player, "room.join", room=dice.choice(ROOMS))
        elif act < 0.8:
            mesh.ask(player, "room.leave", room=dice.choice([*ROOMS, *player.rooms]))
        elif act < 0.87:
            mesh.drop(player)
        elif act < 0.93:
            room = dice.choice([*player.rooms, "club"])
            mesh.ask(player, "table.kick", room=room, name=dice.choice(self.players).user)
        elif act < 0.95:
            mesh.crash(dice.randrange(mesh.groups))
        elif act < 0.97:
            for group in mesh.members:  # a reload: it is the same plugin, with new classes for the group
                group.use(assemble([plugin]))
        else:
            mesh.tick(0.1)
        for _ in range(dice.randrange(6)):
            mesh.deliver()

    def lock(self) -> None:
        """Let a random player lock or unlock one of their rooms."""
        player = self.dice.choice(self.players)
        room = self.dice.choice([*player.rooms, "club"])
        self.mesh.ask(player, "table.lock", room=room, is_locked=self.dice.random() < 0.5)

    def end(self) -> None:
        """Reconnect all players, and deliver all messages."""
        for player in self.players:
            if not player.connected:
                self.mesh.resume(player)
        self.mesh.drain()
        self.mesh.tick(0.1)
        self.mesh.drain()

    def check(self) -> None:
        """Assert that clients, sessions and rooms agree on memberships and on the shared state."""
        groups: list[Group] = self.mesh.members
        rooms = {room.name: room for group in groups for room in group.rooms.all()}
        inside: dict[tuple[int, int], set[str]] = {}
        for group in groups:
            for session in group.sessions.all():
                assert session.binding is not None and not session.searches
                inside[session.binding] = set(session.rooms)
                there = {name for name, room in rooms.items() if session.oid in room.viewers}
                assert there == set(session.rooms), session.name
        for player in self.players:
            assert not player.asked, "each request has a reply"
            assert set(player.rooms) == inside[self.mesh.gateway, player.connection], (
                player.user,
                player.connection,
                set(player.rooms) ^ inside[self.mesh.gateway, player.connection],
            )
            for name, state in player.rooms.items():
                if rooms[name].kind:
                    assert state == self.state(name), (player.user, name)
        for user in {player.user for player in self.players}:
            duels = {
                room
                for client in self.players
                if client.user == user
                for room in client.rooms
                if "duel:" in room
            }
            assert len(duels) <= 1, (user, duels)

    def state(self, name: str) -> dict[str, Any]:
        """Return the shared state of a room."""
        for group in self.mesh.members:
            room = group.rooms.get(name)
            if room is not None:
                room_object = group.store.live(room.object)
                assert room_object is not None
                kind = group.plugins.rooms[room.kind].kind
                assert kind is not None
                return {field.name: room_object.__dict__[field.name] for field in kind.shared}
        raise AssertionError(name)
