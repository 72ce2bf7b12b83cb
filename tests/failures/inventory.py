"""Compares everything that a cluster stores, before and after all its processes were killed.

`inventory` reads all objects, including system objects. `Settlement` creates clients with objects, stored
replies, rooms, timers and a pending call, and checks afterwards that each client finds all of them again.
"""

from __future__ import annotations

import contextlib
import os
import signal
from typing import Any, Final

from connserver.errors import ConnServerError
from tests.failures.line import Line
from tests.failures.nodes import World, until
from tests.failures.wire import Fields
from tests.failures.workloads import names
from tests.support.admin import RetryingWireAdmin
from tests.support.cluster import wait_for

OWN_KINDS: Final = ("tally", "page")
EXACT: Final = (
    "cs.session.reply",
    "cs.session.event",
    "cs.room",
    "cs.room.event",
    "cs.timer",
    "cs.call",
    "cs.parcel",
    "cs.plugins",
    "cs.plugin-code",
    "cs.transient",
)
"""Kinds whose objects must be equal afterwards. Transient fields can be half a second old after a failover;
here they were not changed in that time, so they must be equal, too."""
PLACES: Final = {
    "cs.session": ("place", "expires", "resumed", "tokens", "lost"),
    "cs.member": ("gateway", "connection", "lost"),
}
"""Fields with the connection of a client, which is gone after all gateways were killed."""
RISING: Final = ("cs.outbox", "cs.cursor", "cs.ids")
"""Kinds whose fields are counters, which must not decrease."""
COUNTED: Final = {"cs.suspect": ("deaths", "op")}
"""Fields of other kinds that are counters; the kill adds a crash to what was running."""
ALL_KINDS: Final = (*OWN_KINDS, *EXACT, *PLACES, *RISING, *COUNTED)
IN_FLIGHT_KINDS: Final = ("cs.call", "cs.parcel")
PENDING_S: Final = 10.0
PAGE: Final = 500
RECEIVED_S: Final = 30.0
RINGS_AFTER_S: Final = 3.0
RING_S: Final = 60.0
HANG_S: Final = 1.5
"""Below the two seconds after which a hanging worker is replaced, which would complete the call."""
QUARANTINED_S: Final = 30.0
"""The longest time until two workers have crashed by a request and the third one refuses it."""
SNAPSHOT_S: Final = 20.0
"""The longest wait for a snapshot of transient fields to reach PostgreSQL."""
MOOD: Final = 7

Objects = dict[str, tuple[str, Fields]]


def inventory(world: World, *kinds: str) -> Objects:
    """Object id → (kind, fields), of all objects of these kinds (default: all kinds) in all groups."""
    objects: Objects = {}
    with world.nodes["n1"].admin(RetryingWireAdmin) as admin:
        for kind in kinds or ALL_KINDS:
            for group in admin.groups:
                after: str | None = None
                while after != "":
                    asked = {"kind": kind, "after": after or "", "limit": PAGE, "group": group}
                    page: Any = admin.ask("object.list", **asked)
                    objects |= {row["oid"]: (kind, row["fields"]) for row in page["objects"]}
                    after = str(page["next"])
    return objects


def pending(world: World) -> Objects:
    """All calls and outbox messages in flight."""
    return inventory(world, *IN_FLIGHT_KINDS)


def still_pending(world: World, before: Objects) -> Objects:
    """Wait until nothing is in flight except what is in `before`. Return what remains after PENDING_S."""
    left: Objects = {"": ("no answer", {})}

    def is_done() -> bool:
        nonlocal left
        with contextlib.suppress(ConnServerError):
            left = {
                oid: pending_object for oid, pending_object in pending(world).items() if oid not in before
            }
        return not left

    until("nothing in flight", is_done, PENDING_S)
    return left


def differences(before: Objects, after: Objects) -> list[str]:
    """Descriptions of objects and fields that are missing or changed."""
    problems = []
    for oid, (kind, fields) in before.items():
        now = after.get(oid, ("", {}))[1]
        if oid not in after:
            problems.append(f"{kind} {oid} is gone")
            continue
        for name, value in fields.items():
            rises = kind in RISING or name in COUNTED.get(kind, ())
            same = now[name] >= value if rises else now[name] == value
            if not same and name not in PLACES.get(kind, ()):
                problems.append(f"{kind} {oid}: {name} was {value!r} and is {now[name]!r}")
    return problems


class Resident:
    """A client that creates one object of each kind, and keeps all replies that it receives."""

    def __init__(self, world: World, number: int, user: str, room: str) -> None:
        self.user, self.room = user, room
        self.replies: dict[int, tuple[Fields, Fields]] = {}
        self.events: list[int] = []
        self._number = number
        self._line = Line(world.gateways[number % len(world.gateways)])
        self._token = wait_for("a group that accepts logins", self._log_in, 30)

    def _log_in(self) -> str:
        """Return the resume token, or "" while a log that the test has filled refuses requests."""
        answer = self._line.ask({"msg": "login", "user": self.user})
        assert answer["status"] == 0 or answer["error"] in ("overloaded", "unavailable"), answer
        return str(answer.get("resume", ""))

    def ask(self, msg: str, **fields: Any) -> Fields:
        """Send a request that must succeed, and keep its reply."""
        asked = {"msg": msg, **fields, "id": len(self.replies) + 1}
        answer = self._line.ask(asked)
        assert answer["status"] == 0, (asked, answer)
        self.replies[asked["id"]] = asked, answer
        return answer

    def settle(self) -> None:
        """Create a counter, a list, events in the room, and a timer of tomorrow."""
        for item in range(1, 4):
            self.ask("count.add")
            self.ask("list.append", item=item)
            self.ask("room.send", room=self.room, k=item)
        self.ask("bell.set", item=1, after_s=86_400.0)
        self.ask("mood.set", item=MOOD)

    def resume(self, world: World) -> Fields:
        """Resume the session through another gateway."""
        self._line.close()
        self._line = Line(world.gateways[(self._number + 1) % len(world.gateways)])
        rooms = [{"room": self.room, "seq": max(self.received(), default=0)}] if self.room else []
        self._line.events.clear()
        return self._line.ask({"msg": "session.resume", "resume": self._token, "n": 0, "rooms": rooms})

    def received(self) -> list[int]:
        """The `seq` of all room events so far, in the order of arrival."""
        rows = [row for row in self._line.events if row["msg"] == "room.message"]
        self.events += [int(row["seq"]) for row in rows]
        self._line.events.clear()
        return self.events

    def again(self, number: int) -> Fields:
        """Send an earlier request again; returns the reply."""
        return self._line.ask(self.replies[number][0])

    def begin_gift(self, to: str) -> int:
        """Send a request to give a gift, without waiting for the reply; returns its id."""
        number = len(self.replies) + 1
        self.replies[number] = {"msg": "gift.give", "to": to, "id": number}, {}
        self._line.send(self.replies[number][0])
        return number

    def close(self) -> None:
        self._line.close()


class Settlement:
    """One client per group, all in one room; `late` are further clients with pending timers and calls."""

    def __init__(self, world: World, tag: str) -> None:
        self.world = world
        room = names("room", f"{tag}-talks", world.groups)[0]
        users = names("user", f"{tag}-lives", world.groups)
        self._late_users = names("user", f"{tag}-waits", world.groups)
        self.residents = [Resident(world, number, user, room) for number, user in enumerate(users)]
        self.late: list[Resident] = []
        self._gift = 0
        self._end_workers(names("user", f"{tag}-kills", world.groups)[0])
        for resident in self.residents:
            resident.ask("room.join", room=room)
        for resident in self.residents:
            resident.settle()
        self._sent = 3 * len(self.residents)
        wait_for("the room's events", self._all_received, RECEIVED_S)
        wait_for("snapshots", lambda: len(inventory(world, "cs.transient")) == len(users), SNAPSHOT_S)

    def _end_workers(self, user: str) -> None:
        """Crash two workers of group 0 with a request, so that it is quarantined and stored as a suspect."""
        with Line(self.world.gateways[0]) as line:
            line.ask({"msg": "login", "user": user})
            line.send({"msg": "fuse.blow", "id": 1})
            answers = line.receive_all(QUARANTINED_S)
            assert [answer.get("error") for answer in answers] == ["quarantined"], answers
        wait_for("a cluster in full", self.world.in_full, QUARANTINED_S)

    def _all_received(self) -> bool:
        for resident in self.residents:
            resident.ask("count.get")
        return all(len(resident.received()) >= self._sent for resident in self.residents)

    def leave_things_open(self) -> None:
        """Set a timer in each group, and begin a call from group 0 to group 1 that stays pending.

        The call is committed in group 0, and the worker of group 1 is suspended.
        """
        self.late = [Resident(self.world, number, user, "") for number, user in enumerate(self._late_users)]
        for resident in self.late:
            resident.ask("bell.set", item=1, after_s=RINGS_AFTER_S)
        os.kill(self.world.living(f"w-{self.world.primaries()[1]}-1"), signal.SIGSTOP)
        self._gift = self.late[0].begin_gift(self.late[1].user)
        wait_for("a call in flight", self._calls_in_flight, HANG_S)

    def _calls_in_flight(self) -> int:
        """The number of outbox messages that group 0 holds for group 1."""
        with self.world.nodes["n1"].admin() as admin:
            page: Any = admin.ask("object.list", kind="cs.parcel", after="", limit=PAGE, group=0)
        return sum(row["fields"]["target"] == 1 for row in page["objects"])

    def check(self) -> None:
        """Check that each client gets the same replies again, finds its state, and can continue."""
        for resident in (*self.residents, *self.late):
            resumed = resident.resume(self.world)
            assert resumed["status"] == 0, resumed
            for number, (asked, answer) in resident.replies.items():
                if answer:
                    assert resident.again(number) == answer, asked
        self._check_gift()
        for resident in self.residents:
            assert resident.ask("count.add")["value"] == 4
            assert resident.ask("list.page", index=0)["items"] == "1 2 3"
            assert resident.ask("mood.get")["value"] == MOOD
        wait_for("bells", self._all_rang, RING_S)
        self._check_room()

    def _check_gift(self) -> None:
        giver, taker = self.late[:2]
        answers = [giver.again(self._gift) for _ in range(2)]
        assert answers[0]["status"] == 0 and answers[0]["value"] == 1 and answers[0] == answers[1], answers
        assert giver.ask("gift.show")["given"] == taker.ask("gift.show")["taken"] == 1

    def _all_rang(self) -> bool:
        rung = [int(resident.ask("bell.count")["value"]) for resident in self.late]
        assert max(rung) <= 1, f"timers rang {rung} times"
        return min(rung) == 1

    def _check_room(self) -> None:
        users = {resident.user for resident in self.residents}
        for resident in self.residents:
            members = resident.ask("room.who", room=resident.room)["members"]
            assert users == set(members), members
            self._sent += 1
            assert resident.ask("room.send", room=resident.room, k=9)["seq"] == self._sent
        wait_for("the room's events", self._all_received, RECEIVED_S)
        for resident in self.residents:
            assert resident.received() == [*range(1, self._sent + 1)], resident.user

    def close(self) -> None:
        for resident in (*self.residents, *self.late):
            resident.close()
