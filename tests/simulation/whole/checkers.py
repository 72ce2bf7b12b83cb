"""Black-box checks of the whole cluster, based on its committed logs and on what its processes sent.

They know the format of entries and the names of stored kinds, and nothing of how sessions, rooms, outboxes
or timers work.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

import msgpack

from connserver.cluster.messages import Entry, Image, OutboxAck, OutboxBatch, Outputs, Role
from connserver.limits import ROOM_HISTORY
from connserver.protocol.ids import GroupId, Groups, even_groups, named_id
from connserver.protocol.model import unpack
from gossip.consensus.replica_log import ReplicaLog
from partition.features.sync.addressed_events import is_addressed
from partition.objects.groups import GROUPS, groups_in
from partition.serving.entry_encoding import decode_entry
from tests.simulation.checkers import Checkers, NewEra
from tests.simulation.whole.plugin.main import GOLD
from tests.simulation.whole.processes import WALL_S

if TYPE_CHECKING:
    from tests.simulation.machines import Node
    from tests.simulation.whole.bots import Bot
    from tests.simulation.whole.processes import Process
    from tests.simulation.whole.world import WholeWorld

State = dict[int, Image]
BLOCK = 256
"""A session and its replies are in one block of this many ids."""
LATE_S = 2.0
"""An expired session must be deleted after this time; the nodes' clocks differ."""
IGNORED_KINDS = ("cs.suspect",)
"""Kinds that each replica derives from the entries by itself."""


class CommittedState:
    """The committed state of one group, built entry by entry, with the outbox messages in its log."""

    def __init__(self) -> None:
        self.op = 0
        self.state: State = {}
        self.entries: dict[int, Entry] = {}
        self.sent: dict[int, int] = {}
        self.had: dict[int, int] = {}
        self.archived_op = 0
        self.first_archived: tuple[int, State] | None = None
        self.archived: State = {}

    def of_kind(self, kind: str) -> list[tuple[int, dict[str, Any]]]:
        """Return the id and fields of each existing object of a kind."""
        return [
            (oid, msgpack.unpackb(image.data, strict_map_key=False))
            for oid, image in self.state.items()
            if image.kind == kind and image.data is not None
        ]


class WholeCheckers(Checkers):
    """Records the history of the whole cluster, and raises Violation as soon as one is detectable."""

    def __init__(self, world: WholeWorld) -> None:
        super().__init__(world)
        self._whole = world
        self.folded = {int(group): CommittedState() for group in world.placements}
        self._once: dict[tuple[Any, ...], tuple[int, Any]] = {}
        self._histories: dict[int, int] = {}
        self._base_seqs: dict[int, int] = {}

    def add_group(self, group: GroupId) -> None:
        """Follow the log of a group that a split will create."""
        self.truth[group] = {}
        self._states[group] = [{}]
        self.eras[group] = [NewEra(1, 0)]
        self.folded[int(group)] = CommittedState()

    def begin_with(self, objects: Iterable[Image]) -> None:
        """Start from these objects, as the state at op 0 of each group."""
        groups = len(self.folded)
        for image in objects:
            group = int(even_groups(groups).of(image.oid))
            folded, fields = self.folded[group], msgpack.unpackb(image.data or b"", strict_map_key=False)
            if image.kind == "cs.room.event":  # earlier ones may have been deleted
                self._once.setdefault(("room", fields["room"], fields["seq"] - 1), (0, None))
                self._once[("room", fields["room"], fields["seq"])] = 0, fields["body"]
            elif image.kind == "cs.cursor":
                folded.had[fields["source"]] = fields["number"]
            elif image.kind == "cs.outbox":
                folded.sent[fields["target"]] = fields["last"]
            folded.state[image.oid] = folded.archived[image.oid] = image

    # --- the log ---

    def after_turn(self, node: Node) -> None:
        """Check that the committed prefixes are equal, and then check their content."""
        super().after_turn(node)
        for group, folded in self.folded.items():
            truth = self.truth[GroupId(group)]
            while folded.op + 1 in truth:
                folded.op += 1
                entry = decode_entry(truth[folded.op][2], folded.state.get)
                folded.entries[folded.op] = entry
                self._fold(group, folded, entry)

    def _fold(self, group: int, folded: CommittedState, entry: Entry) -> None:
        for image in entry.images:
            if image.kind == "cs.room" and image.data is not None:
                room = msgpack.unpackb(image.data, strict_map_key=False)
                self._base_seqs[image.oid] = room.get("base_seq", 0)
        for image in entry.images:
            before = folded.state.get(image.oid)
            apply(folded.state, [image])
            if image.data is not None:
                fields = msgpack.unpackb(image.data, strict_map_key=False)
                self._written(group, folded, image, fields, before)
        if split_groups := self._split_groups(group, entry):
            for new, part in self.folded.items():
                if new != group and not part.state:
                    part.state = kept(folded.state, split_groups, new)
                    part.archived = dict(part.state)
            folded.state = kept(folded.state, split_groups, group)

    @staticmethod
    def _split_groups(group: int, entry: Entry) -> Groups | None:
        """Return the new groups if the entry splits this one."""
        layouts = [groups_in(image) for image in entry.images if image.kind == GROUPS]
        return layouts[0] if len(layouts) > 1 else None

    def _written(
        self, group: int, folded: CommittedState, image: Image, fields: dict[str, Any], before: Image | None
    ) -> None:
        match image.kind:
            case "cs.session.reply" if fields["body"] is not None:
                key = fields["key"] if isinstance(fields["key"], int) else tuple(fields["key"])
                self._only(("reply", image.oid - image.oid % BLOCK, key), folded.op, fields["body"])
            case "cs.session.event":
                self._only(("event", image.oid - image.oid % BLOCK, fields["n"]), folded.op, fields["body"])
            case "cs.room.event" if not _is_erased(fields["body"]):
                self._follow_history(fields["room"], image.oid // ROOM_HISTORY)
                self._only(("room", fields["room"], fields["seq"]), folded.op, fields["body"])
                is_first = fields["seq"] == self._base_seqs.get(fields["room"], 0) + 1
                if not is_first and ("room", fields["room"], fields["seq"] - 1) not in self._once:
                    self.violation(f"g{group} op {folded.op}: a room's seq {fields['seq']} leaves one out")
            case "cs.room.event":  # it can be erased in the entry that first stores it
                self._follow_history(fields["room"], image.oid // ROOM_HISTORY)
                self._once.setdefault(("room", fields["room"], fields["seq"]), (folded.op, fields["body"]))
            case "cs.outbox":
                folded.sent[fields["target"]] = fields["last"]
            case "cs.cursor":
                if fields["number"] != folded.had.get(fields["source"], 0) + 1 and not _steps(
                    folded, fields["source"], fields["number"]
                ):
                    self.violation(f"g{group} op {folded.op}: cursor {fields} after {folded.had}")
                folded.had[fields["source"]] = fields["number"]

    def _follow_history(self, room: int, block: int) -> None:
        """Forget the events of an ended room. A recreated one counts from 1, in another block of IDs."""
        if self._histories.get(room, block) != block:
            self._once = {key: known for key, known in self._once.items() if key[:2] != ("room", room)}
        self._histories[room] = block

    def _only(self, key: tuple[Any, ...], op: int, body: Any) -> None:
        """Check that a reply or event is identical whenever it is sent again."""
        known = self._once.setdefault(key, (op, body))
        if known[1] != body:
            self.violation(f"{key}: {unpack(known[1])} at op {known[0]}, {unpack(body)} at op {op}")

    def archived(self, group: int, op: int, objects: State) -> None:  # type: ignore[override]
        """Check that the archive equals the committed state."""
        folded = self.folded[group]
        if op > folded.op:
            self.violation(f"g{group}: op {op} was archived, {folded.op} is committed")
        if folded.first_archived is None:
            folded.first_archived = folded.archived_op, dict(folded.archived)
        if op < folded.archived_op:  # an isolated machine fills its own database with what it has
            folded.archived_op, first_state = folded.first_archived
            folded.archived = dict(first_state)
        for at in range(folded.archived_op + 1, op + 1):
            apply(folded.archived, folded.entries[at].images)
            if split_groups := self._split_groups(group, folded.entries[at]):
                folded.archived = kept(folded.archived, split_groups, group)
        folded.archived_op = op
        if differing := differences(objects, folded.archived):
            self.violation(f"g{group}: the archive at op {op} is not the committed state: {differing}")

    def era_begun(self, group: GroupId, era: int, log: ReplicaLog, archived_op: int) -> int:
        """Let a group without a log continue from the archive."""
        if self.truth[group]:
            return super().era_begun(group, era, log, archived_op)
        self.eras[group].append(NewEra(era, archived_op))
        self.folded[int(group)].op = self.folded[int(group)].archived_op = archived_op
        return 0

    # --- outputs ---

    def role(self, node: str, role: Role) -> None:
        """Check that a worker that receives a grant has applied every committed entry."""
        if role.role == "primary":
            self.granted(GroupId(role.group), node, role, role.commit)  # type: ignore[arg-type]

    def sent(self, source: Process, target: Process, message: Any) -> None:
        """Check that a worker sends nothing before it has committed."""
        group = int(source.name.rpartition("-")[2])
        folded = self.folded.get(group)
        assert folded is not None
        match message:
            case Outputs():
                if message.op > folded.op:
                    self.violation(f"{source.name}: outputs of op {message.op}, {folded.op} is committed")
            case OutboxBatch():
                to = int(target.name.rpartition("-")[2])
                if max(message.numbers) > folded.sent.get(to, 0):
                    self.violation(
                        f"{source.name}: outbox message {max(message.numbers)} to {to} left uncommitted"
                    )
            case OutboxAck():
                to = int(target.name.rpartition("-")[2])
                if message.upto > folded.had.get(to, 0):
                    self.violation(
                        f"{source.name}: outbox message {message.upto} of {to} confirmed uncommitted"
                    )

    # --- at the end ---

    def _check_workers(self, group: GroupId) -> None:
        folded = self.folded[int(group)]
        for node in self._whole.whole_nodes:
            worker = node.seats[int(group)].worker
            backup = worker._state.backup if worker is not None else None
            if backup is None:
                continue
            if differences({image.oid: image for image in backup.store.images()}, folded.state):
                self.violation(f"{node.name} g{group}: the worker's state is not that of op {folded.op}")

    def still_pending(self) -> str:
        """Describe what is in flight between groups or waiting for a timer, or return ""."""
        for group, folded in self.folded.items():
            for kind in ("cs.parcel", "cs.timer", "cs.loan"):
                if folded.of_kind(kind):
                    return f"g{group}: {folded.of_kind(kind)[:3]}"
            waiting = [call for _, call in folded.of_kind("cs.call") if not call.get("parked")]
            if waiting:
                return f"g{group}: calls wait: {waiting[:3]}"
        return ""

    def events_in_flight(self, bots: list[Bot]) -> bool:
        """Return whether clients lack committed events, as after a pause or partition of their gateway."""
        for bot in bots:
            if bot.gone:
                continue
            if bot.marks and bot.board != {"marks": self._marks()}:
                return True
            if bot.last_event != self._last_event(int(bot.token.partition(".")[0], 16)):
                return True
            for name, seen in bot.rooms.items():
                if seen.last is not None and seen.last != self._last_seq(named_id("room", name)):
                    return True
        return False

    def _marks(self) -> dict[str, int]:
        """Return what the members have marked in the room with shared state."""
        boards = [fields for folded in self.folded.values() for _, fields in folded.of_kind("board")]
        marks: dict[str, int] = boards[0]["marks"] if boards else {}
        return marks

    def _check_board(self, bot: Bot) -> None:
        """Check that each mark took effect once, and that all members see the same state."""
        asked = [request for request in bot.asked if request.message["msg"] == "board.mark"]
        answered = [request.reply["marks"] for request in asked if request.reply]
        self._whole.coverage["marks"] += len(answered)
        marked = self._marks().get(bot.user, 0)
        if answered != sorted(set(answered)) or not len(answered) <= marked <= len(asked):
            self.violation(f"{bot.user}: {marked} marks of {len(asked)}, answered {answered}")
        if not bot.gone and bot.board != {"marks": self._marks()}:
            self.violation(f"{bot.user}: has {bot.board} of the board, {self._marks()} is stored")

    def _last_event(self, session: int) -> int:
        return max((key[2] for key in self._once if key[0] == "event" and key[1] == session), default=0)

    def _last_seq(self, room: int) -> int:
        return max((key[2] for key in self._once if key[0] == "room" and key[1] == room), default=0)

    def check_whole(self, bots: list[Bot]) -> None:
        """Check that clients received exactly what happened, once each."""
        pending = self.still_pending()
        if pending:
            self.violation(f"after healing something is still pending: {pending}")
        purses = self.check_gold()
        for bot in bots:
            if not bot.watches:
                self._check_purse(bot, purses[named_id("user", bot.user)])
                self._check_purchases(bot, purses[named_id("user", bot.user)].get("bought", 0))
            self._check_reads(bot, [other for other in bots if other.user == bot.user])
            self._check_replies(bot)
            if bot.marks:
                self._check_board(bot)
            if not bot.gone:
                self._check_session(bot)
        self._check_expired()
        self._check_parked(bots)
        self._check_rooms(bots)

    def check_gold(self) -> dict[int, dict[str, Any]]:
        """Check that transfers neither lost nor duplicated gold, and return the purses."""
        purses = {oid: fields for folded in self.folded.values() for oid, fields in folded.of_kind("purse")}
        total = sum(fields.get("gold", GOLD) for fields in purses.values())
        if total != GOLD * len(purses):
            self.violation(f"{len(purses)} purses hold {total} gold")
        return purses

    def _check_purse(self, bot: Bot, purse: dict[str, Any]) -> None:
        answered = [request for request in bot.asked if request.message["msg"] == "sim.add" and request.reply]
        in_order = [request.reply["value"] for request in answered if request.reply and not request.is_late]
        values = sorted(request.reply["value"] for request in answered if request.reply)
        unknown = sum(1 for request in bot.asked if request.message["msg"] == "sim.add" and not request.reply)
        value = purse.get("value", 0)
        if in_order != sorted(in_order) or len(set(values)) < len(values):
            self.violation(f"{bot.user}: additions were answered {values}")
        if not unknown and values != list(range(1, len(values) + 1)):
            self.violation(f"{bot.user}: additions were answered {values}")
        if not len(values) <= value <= len(values) + unknown:
            self.violation(f"{bot.user}: counter {value}, {len(values)} answered and {unknown} unknown")
        bells = [request for request in bot.asked if request.message["msg"] == "sim.bell"]
        rung, set_ = purse.get("rung", 0), sum(1 for request in bells if request.done)
        if not set_ <= rung <= len(bells):
            self.violation(f"{bot.user}: {set_} timers set, {rung} have fired")
        rings = [(event["life"], event["item"]) for event in bot.direct if event["msg"] == "sim.rang"]
        if len(set(rings)) != len(rings):
            self.violation(f"{bot.user}: a timer was told of twice: {rings}")

    def _check_purchases(self, bot: Bot, bought: int) -> None:
        """A request that was answered with a refusal has not taken effect."""
        asked = [request for request in bot.asked if request.message["msg"] == "sim.buy"]
        done, unknown = sum(request.done for request in asked), sum(not request.reply for request in asked)
        if not done <= bought <= done + unknown:
            self.violation(f"{bot.user}: {bought} purchases, {done} confirmed and {unknown} unknown")

    def _check_reads(self, bot: Bot, of_user: list[Bot]) -> None:
        """A read includes every addition that was acknowledged before the read was sent."""
        adds = sorted(
            request.answered_at
            for other in of_user
            for request in other.asked
            if request.message["msg"] == "sim.add" and request.reply
        )
        for request in bot.asked:
            if request.message["msg"] == "sim.get" and request.reply:
                known = bisect_left(adds, request.at)
                if request.reply["value"] < known:
                    self.violation(f"{bot.user}: {request} read a state before the addition {known}")

    def _check_replies(self, bot: Bot) -> None:
        """A client received the reply that the log entry stores for its request."""
        if bot.life > 1:
            return
        session = int(bot.token.partition(".")[0], 16)
        for asked in bot.asked:
            stored = self._once.get(("reply", session, asked.number))
            name = asked.message["msg"]
            if stored is None:
                if asked.done and name in ("sim.add", "sim.give", "room.send", "room.join", "sim.bell"):
                    self.violation(f"{bot.user}: {asked.message} was answered, and its log does not know it")
            elif asked.reply is not None and dict(unpack(stored[1])) != asked.reply:
                self.violation(f"{bot.user}: answered {asked.reply}, kept {unpack(stored[1])}")

    def _check_session(self, bot: Bot) -> None:
        session = int(bot.token.partition(".")[0], 16)
        group = next((folded for folded in self.folded.values() if session in folded.state), None)
        if group is None:
            if not self._whole.settings.expires:
                self.violation(f"{bot.user}: its session is gone")
            return
        last = self._last_event(session)
        if last != bot.last_event:
            self.violation(f"{bot.user}: told {bot.last_event} direct events of {last}")

    def _check_expired(self) -> None:
        """Every session without a client ends."""
        wall = WALL_S + self._whole.now
        for group, folded in self.folded.items():
            for _, stored in folded.of_kind("cs.session"):
                if stored["place"] is None and stored["expires"] < wall - LATE_S:
                    self.violation(
                        f"g{group}: the session of {stored['name']} is over since {stored['expires']}"
                    )

    def _check_parked(self, bots: list[Bot]) -> None:
        parked = sum(len(folded.of_kind("cs.call")) for folded in self.folded.values())
        spilt = [request for bot in bots for request in bot.asked if request.message["msg"] == "sim.spill"]
        answered = sum(1 for request in spilt if request.reply)
        if not answered <= parked <= len(spilt):
            self.violation(f"{answered} of {len(spilt)} failing calls were answered, {parked} are parked")
        self._whole.coverage["parked"] += parked

    def _check_rooms(self, bots: list[Bot]) -> None:
        bodies = {
            (key[1], key[2]): dict(unpack(body[1])) for key, body in self._once.items() if key[0] == "room"
        }
        for bot in bots:
            for name, seen in bot.rooms.items():
                oid = named_id("room", name)
                for seq, event in seen.events.items():
                    if bodies[oid, seq] != event:
                        self.violation(f"{bot.user}: {event}, its log has {bodies[oid, seq]}")
                newest = self._last_seq(oid)
                if seen.last is not None and seen.last != newest:
                    self.violation(f"{bot.user}: has seen {name} up to {seen.last} of {newest}")
            for asked in bot.asked:
                if asked.message["msg"] == "room.send" and asked.done:
                    assert asked.reply is not None
                    body = bodies[named_id("room", asked.message["room"]), asked.reply["seq"]]
                    if (body["from"], body["item"]) != (bot.user, asked.message["item"]):
                        self.violation(f"{bot.user}: {asked.message} has the seq of {body}")
        said_items = [(body["room"], body["from"], body["item"]) for body in bodies.values()]
        if len(set(said_items)) != len(said_items):
            self.violation("something was said twice in a room")


def kept(state: State, groups: Groups, group: int) -> State:
    """Return the objects that belong to a group."""
    return {oid: image for oid, image in state.items() if groups.of(oid) == group}


def _steps(folded: CommittedState, source: int, number: int) -> bool:
    """Reconstruct the steps of a cursor: an entry with several messages from one source stores only the
    last.
    """
    return number > folded.had.get(source, 0)


def apply(state: State, images: Iterable[Image]) -> None:
    """Apply after-images, which replace whole objects."""
    for image in images:
        if image.data is None:
            state.pop(image.oid, None)
        else:
            state[image.oid] = image


def differences(state: State, other: State) -> dict[int, tuple[Any, Any]]:
    """Return both forms of the objects that differ. Only those with different bytes are unpacked."""
    own = comparable_objects(image for oid, image in state.items() if other.get(oid) != image)
    others = comparable_objects(image for oid, image in other.items() if state.get(oid) != image)
    return {oid: (own.get(oid), others.get(oid)) for oid in own | others if own.get(oid) != others.get(oid)}


def comparable_objects(images: Iterable[Image]) -> dict[int, tuple[str, int, Any]]:
    """Return comparable objects by id, without the kinds in IGNORED_KINDS."""
    return {
        image.oid: (image.kind, image.schema, msgpack.unpackb(image.data, strict_map_key=False))
        for image in images
        if image.data is not None and image.kind not in IGNORED_KINDS
    }


def _is_erased(body: bytes) -> bool:
    """Whether this has replaced a room's event. One with recipients is replaced by its hidden gap."""
    return not is_addressed(body) and not {"erased", "hidden"}.isdisjoint(unpack(body))
