"""Random joins, leaves and failures, checked against a model of who is in which room."""

from __future__ import annotations

from typing import Any

from connserver import Context, Member, Plugin, Refused, RoomObject, method, shared
from partition.group import Group
from partition.loading.assembly import assemble
from tests.support.partition_mesh import Mesh, Player
from tests.support.screens import Screen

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
    """A world whose players act at random.

    Half of them use the Python library. The others send overlapping joins and leaves of one room, which the
    protocol keeps in order unless they are resent.
    """

    def __init__(self, seed: int) -> None:
        self.mesh = Mesh(assemble([plugin]), 3, seed)
        self.dice = self.mesh.dice
        self.players = [
            Screen(self.mesh, name) if self.dice.random() < 0.5 else self.mesh.enter(name)
            for name in ("ann", "ann", "bob", "cid", "dan", "eve", "eve")
        ]

    def _ask(self, player: Player, msg: str, **fields: Any) -> None:
        if isinstance(player, Screen):
            player.start(msg, **fields)
        else:
            self.mesh.ask(player, msg, **fields)

    def _resume(self, player: Player) -> None:
        if isinstance(player, Screen):
            player.begin_resume()
        else:
            self.mesh.resume(player)

    def act(self) -> None:
        """Perform one random action, and deliver some messages."""
        dice, mesh, player = self.dice, self.mesh, self.dice.choice(self.players)
        act = dice.random()
        if not player.connected:
            self._resume(player)
        elif act < 0.5:
            for _ in range(dice.choice((1, 1, 2, 3))):
                self._ask(player, "room.join", room=dice.choice(ROOMS))
        elif act < 0.8:
            self._ask(player, "room.leave", room=dice.choice([*ROOMS, *player.rooms]))
        elif act < 0.87:
            mesh.drop(player)
        elif act < 0.93:
            room = dice.choice([*player.rooms, "club"])
            self._ask(player, "table.kick", room=room, name=dice.choice(self.players).user)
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
        self._ask(player, "table.lock", room=room, is_locked=self.dice.random() < 0.5)

    def end(self) -> None:
        """Reconnect all players, and deliver all messages."""
        for player in self.players:
            if not player.connected:
                self._resume(player)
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
            unordered = player.resent
            if isinstance(player, Screen):
                assert not list(player.session.calls), "each call has returned"
                unordered = set()
            for name in player.rooms.keys() | inside[self.mesh.gateway, player.connection]:
                if name.partition(":")[0] in unordered:
                    continue
                assert name in player.rooms, (player.user, name)
                assert name in inside[self.mesh.gateway, player.connection], (player.user, name)
                if rooms[name].kind:
                    assert player.rooms[name] == self.state(name), (player.user, name)
        for user in {player.user for player in self.players}:
            duels = {
                room
                for client in self.players
                if client.user == user
                for room in inside[self.mesh.gateway, client.connection]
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
