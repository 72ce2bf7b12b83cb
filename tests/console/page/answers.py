"""Canned console API responses for a large world, so that no cluster is needed."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

Json = dict[str, Any]

NODES = ("n1", "n2", "n3")
PLAYERS = 10_000
OBJECTS = 1_000_000
LOOKED = 100_000
"""So many objects a search looks at before it answers."""
BEGIN = "2026-12-22T14:05:00.120Z"
INCIDENT = "n1-4f09a1c0"
GUEST = "player-5qnab6y4k2m7x3c9d8e1f0g2hj"
GIB = 1 << 30
TRACEBACK = """\
Traceback (most recent call last):
  File "/srv/gems/plugin/main.py", line 41, in take
    self.bag.remove(gem)
ValueError: list.remove(x): x not in list
"""


def rows(names: str, *values: tuple[Any, ...]) -> list[Json]:
    """A document for each tuple of values."""
    return [dict(zip(names.split(), one, strict=True)) for one in values]


def status(leaders: Iterable[str] = ("n1", "n2", "n3", "n1"), clients: int = 3342) -> Json:
    """A status with one group for each of the leaders."""
    members = rows("node status lag ready problem", *((name, "normal", 0, True, "") for name in NODES))
    return {
        "cluster": "gems",
        "nodes": rows("name state version turn waits", *((name, "alive", "0.1.0", "", "") for name in NODES)),
        "processes": rows(
            "node role name state restarts crashes reason",
            *((name, "worker", f"w-{name}-0", "ready", 0, 0, "") for name in NODES),
        ),
        "gateways": rows(
            "node endpoint clients messages_per_s",
            *((name, f"10.0.0.{at}:9000", clients - at, 900.0 * at) for at, name in enumerate(NODES, 1)),
        ),
        "groups": [
            {"id": at, "primary": leader, "state": "ready", "members": members, "changes_per_s": 40.0 * at}
            | {"commit": 0, "archived": 0, "players_online": 2_000}
            for at, leader in enumerate(leaders)
        ],
        "storage": {"state": "ok", "lag_ops": 12, "error": "", "node": "", "is_current": True},
        "alerts": [],
        "operations": [],
    }


def alert(text: str, *, name: str = "node-dead", about: str = "node:n3", severity: str = "critical") -> Json:
    return {"since": BEGIN, "severity": severity, "text": text, "about": about, "name": name}


def drilled(seconds: float, *, killed_ms: int = 3000, pause_ms: int = 120) -> Json:
    """The job of a nine-second drill after the given number of seconds."""
    bins = [
        0 if killed_ms <= at * 20 < killed_ms + pause_ms else 4 + at % 3 - (at % 7 == 0)
        for at in range(int(50 * seconds))
    ]
    is_over, is_killed = seconds >= 9, seconds * 1000 >= killed_ms
    pauses = {"p50": pause_ms - 9, "p99": pause_ms, "max": pause_ms}
    return {
        "id": 3,
        "operation": "drill",
        "operator": "anna",
        "state": "done" if is_over else "running",
        "since": BEGIN,
        "lines": [f"{sum(bins)} operations acknowledged"],
        "progress": {
            "bin_ms": 20,
            "acked": bins,
            "seconds": 9,
            "killed_ms": killed_ms if is_killed else None,
            "killed": ["w-n1-0"],
        },
        "result": {"acked": sum(bins), "lost": 0, "duplicated": 0, "pause_ms": pauses} if is_over else None,
        "error": "",
    }


def player(number: int) -> Json:
    names = "user oid connected rooms roles"
    is_online = number % 3 > 0
    rooms = ["lobby", f"match:{number % 97}"] if is_online else []
    return rows_of_one(names, f"player-{number}", f"{number:016x}", is_online, rooms, [])


def details(given: Json) -> Json:
    names = {"user": given["user"], "account": "mallory", "display_name": "Sharky"}
    return {
        "player": {**player(7), **names, "roles": ["builder"]},
        "route": {
            "partition": 7,
            "group": 1,
            "node": "n2",
            "gateways": rows("node endpoint", ("n3", "10.0.0.3:9000")),
        },
        "name_conflicts": ["ben"],
        "penalties": rows("penalty is_active until because by", ("mute", True, None, "sold gold", "anna")),
        "identities": rows("provider subject linked_at", ("https://id.example", "1087", BEGIN)),
        "has_paid": True,
        "purchases": rows("at purchase", (BEGIN, {"id": "1000000123", "gems": 100})),
        "refusals": rows("at purchase state remarks", (BEGIN, {"store": "apple"}, "refused", "sandbox")),
        "avatars": rows("world oid zone", ("land", f"{9:016x}", "land:meadow:0:1")),
    }


def rows_of_one(names: str, *values: Any) -> Json:
    return rows(names, values)[0]


def thing(number: int) -> Json:
    fields = {
        "gold": number % 500,
        "place": {"x": 12.5, "y": 7},
        "bag": ["ring", "rope"],
        "title": "the Brave",
    }
    kind = "player" if number < PLAYERS else "thing"
    return {"oid": f"{number:016x}", "kind": kind, "schema": 1, "fields": fields}


def room(number: int) -> Json:
    return rows_of_one(
        "room members spectators seq kept object", f"match:{number}", 4, number % 3, 900, 64, f"{number:016x}"
    )


def change(number: int, by: str = "ben") -> Json:
    return {
        "at": f"2026-12-22T14:{number % 60:02}:00.000Z",
        "by": by,
        "called": "world.take",
        "action": f"0197e2b1-7c5e-7d21-9a04-{number:012x}",
        "oid": f"{number:016x}",
        "kind": "player",
        "name": "ann",
        "before": {"gold": 100},
        "after": {"gold": 95},
        "what": 'gold 100 → 95, bag + "ring"',
    }


def listed(row: Callable[[int], Json], name: str, total: int, key: str) -> Callable[[Json], Json]:
    """A list whose rows are named NAME plus their number. Each call scans at most LOOKED rows."""

    def answer(given: Json) -> Json:
        first = int(given["after"], 16) + 1 if given["after"] else 0
        last, search = min(total, first + LOOKED), given.get("search", "")
        matches: list[Json] = []
        for number in range(first, last):
            if search in f"{name}{number}":
                matches.append(row(number))
                if len(matches) == given["limit"]:
                    last = number + 1
                    break
        return {key: matches, "next": f"{last - 1:016x}" if last < total else ""}

    return answer


def history(given: Json) -> Json:
    if "at" in given:
        return {**thing(7), "name": "ann"}
    return {"changes": [change(number) for number in range(12)], "more": True}


def changed(given: Json) -> Json:
    """The report of a plugin change."""
    given = {"name": "fishing", **given}
    names = "plugin versions groups same way_back took_ms invisible digest"
    return rows_of_one(names, given["name"], "1.0 → 1.1", [0, 1, 2, 3], [], "", 84, [], "new")


PLAN = {
    "plan": 7,
    "undone": [change(1), change(2)],
    "objects": rows(
        "oid kind name what",
        (f"{1:016x}", "player", "ann", "gold 95 → 100"),
        (f"{2:016x}", "player", "ben", 'bag − "ring"'),
    ),
    "others": [change(3, "carla")],
    "skipped": [change(4)],
    "stays": rows(
        "action called reason cause counters may_be_paid_for",
        ("a", "world.sell", "player dan has a different wood now", "conflict", ["wood"], True),
        ("b", "shop.pay", "is a payment", "payment", [], False),
    ),
    "notes": ["The history begins at 2026-12-21 14:05 UTC. Earlier actions stay."],
    "remaining": [],
    "area": "",
}
PLUGINS = rows(
    "name version digest state node group primary folder previous previous_digest",
    *(
        (name, version, 4 * version, "attached", node, group, node == "n1", f"/srv/gems/{name}", "0.9", "old")
        for name, version in (("gems", "1.0"), ("chat", "2.3"))
        for group in range(4)
        for node in NODES
    ),
)
RESTORE_POINTS = {
    "needs_cluster_id": False,
    "files": rows("file time bytes operator", ("/srv/anna's game.backup", 1_797_900_000, 5 << 20, "anna")),
    "periods": rows(
        "start end moments resolution",
        (1_797_300_000, 1_797_732_000, 121, "hour"),
        (1_797_732_010, 1_797_904_800.4, 17_280, "step"),
    ),
    "marks": rows(
        "name label time moment",
        *((f"{at:07x}", "reload gems", 1_797_900_000 + at, 1_797_900_000 + at) for at in range(500)),
    ),
}
CAPACITY = {
    "nodes": rows(
        "node log_bytes log_limit_bytes disk_free_bytes disk_bytes memory_free_bytes memory_bytes error",
        *(
            (name, GIB // 2, GIB, (20 - 9 * at) * GIB, 40 * GIB, 5 * GIB, 16 * GIB, "")
            for at, name in enumerate(NODES)
        ),
    ),
    "workers": rows(
        "node group memory_bytes limit_bytes objects sessions rooms error",
        *(
            (name, at, GIB // 4 + GIB // 16 * at, GIB // 2, 250_000, 830, 24, "")
            for at in range(4)
            for name in NODES
        ),
    ),
}
METHODS = rows(
    "method calls total_ms mean_ms p99_ms",
    ("match.tick", 72_000, 41_000.0, 0.57, 2.5),
    ("match.go", 310_000, 18_600.0, 0.06, 0.5),
    ("world.take", 9_100, 8_200.0, 0.9, 10.0),
    ("best.top", 1_200, 420.0, 0.35, 2.5),
)
WHAT = "match.take of plugin gems 1.0 failed; ValueError: list.remove(x): x not in list"

PAYMENT = {
    "id": f"{9:016x}",
    "at": 1_800_000_000.0,
    "type": "payment",
    "state": "failed",
    "source": "/pay",
    "user": "ann",
    "object": f"{7:016x}",
    "object_name": "ann",
    "reference": "<b>order-71</b>",
    "summary": "payment <b>order-71</b> through /pay",
    "problem": "there is no user 'ann'",
}

ANSWERS: dict[str, Callable[[Json], Json]] = {
    "backup.list": lambda _: RESTORE_POINTS,
    "resources": lambda _: CAPACITY,
    "method.list": lambda _: {"methods": METHODS},
    "user.list": listed(player, "player-", PLAYERS, "users"),
    "user.show": details,
    "user.names": lambda given: {"names": {GUEST: "Sharky"} if GUEST in given["users"] else {}},
    "user.payments": lambda _: {
        "changes": [{**change(1), "called": "shop.pay"}],
        "more": False,
        "is_recorded": True,
    },
    "user.reports": lambda _: {
        "reports": [
            {
                "name": "ben",
                "count": 2,
                "reports": rows("at by because said", (BEGIN, "ann", "rude", ["go away"])),
                "said": ["go away"],
            }
        ],
        "more": False,
    },
    "room.list": listed(room, "match:", 2_500, "rooms"),
    "room.get": lambda given: {**room(9), "room": given["room"]},
    "room.who": lambda given: {"members": ["ann", "ben", "carla", "dan"], "next": ""},
    "kind.list": lambda _: {
        "kinds": rows("kind objects", ("player", PLAYERS), ("thing", OBJECTS - PLAYERS)),
        "states": ["live:live"],
    },
    "object.list": listed(thing, "thing ", OBJECTS, "objects"),
    "object.transients": lambda _: {"fields": {"puck": {"x": 1.5, "y": 2}}},
    "object.get": lambda given: {**thing(7), "oid": given["oid"], "name": "ann"},
    "object.history": history,
    "user.history": history,
    "undo.plan": lambda _: PLAN,
    "plugin.list": lambda _: {
        "plugins": PLUGINS,
        "notes": ["/srv/gems/gems has changed since it was loaded; `cs-cluster plugin reload gems` loads it"],
    },
    "plugin.check": changed,
    "plugin.attach": changed,
    "plugin.reload": changed,
    "plugin.rollback": changed,
    "plugin.detach": changed,
    "incident.list": lambda _: {
        "incidents": rows("incident time process what", (INCIDENT, BEGIN, "w-n1-0", WHAT))
    },
    "logs.incident": lambda _: rows_of_one("time process what traceback", BEGIN, "w-n1-0", WHAT, TRACEBACK),
    "logs": lambda _: {
        "lines": rows(
            "process time level event objects",
            ("w-n1-0", BEGIN, "info", "worker.promoted", 250_000),
            ("gw-n1-0", BEGIN, "warning", "client.slow", 3),
        )
    },
    "call.list": lambda _: {
        "calls": rows(
            "call then object user incident reason job job_id",
            (f"{5:016x}", "world.paid", f"{1:016x}", "ben", INCIDENT, "", "", ""),
            (f"{6:016x}", "", "", "", "", "the mailbox is full", "world.mail", "order-17"),
        ),
        "discarded": rows(
            "call method arguments object object_name user discarded",
            (f"{9:016x}", "world.refund", "gold=5", f"{1:016x}", "", "ben", "its object was deleted"),
        ),
    },
    "call.list_waiting": lambda _: {
        "jobs": rows("call job job_id user state", (f"{8:016x}", "world.think", "move-3", "ben", "queued")),
        "next": "",
    },
    "operator.history": lambda _: {
        "operations": rows(
            "time operator role operation arguments error",
            (BEGIN, "anna", "operator", "session.kick", {"user": "ben"}, ""),
        )
    },
    "user.reset-password": lambda _: {
        "user": "ann",
        "account": "ann",
        "signed_out": True,
        "password": "x7Kq",
    },
    "ledger.list": lambda _: {"entries": [PAYMENT], "next": ""},
    "ledger.assign": lambda _: {**PAYMENT, "user": "ben", "state": "applied"},
    "session.kick": lambda _: {"sessions": 1},
    "object.put": lambda _: {"oid": f"{7:016x}"},
    "object.delete": lambda _: {},
    "object.call": lambda _: {"gold": 5},
    "user.role": lambda given: {"roles": given["add"], "known": True},
    "user.mute": lambda _: {"until": "2026-12-22T16:05:00Z", "had": False},
    "user.unmute": lambda _: {"until": None, "had": True},
    "user.ban": lambda _: {"until": None, "had": False},
    "user.unban": lambda _: {"until": None, "had": False},
    "user.dismiss": lambda _: {"dismissed": True},
    "room.close": lambda _: {"members": 4},
    "undo.run": lambda _: {"undo": change(9)["action"], "remaining": []},
    "plugin.release": lambda _: {"released": rows("method plugin version", ("match.take", "gems", "1.1"))},
    "call.abandon": lambda given: {"call": given["call"]},
    "call.abandon_waiting": lambda _: {"job": 4},
    "call.retry": lambda _: {"done": True},
    "failover": lambda given: rows_of_one("group from to took_ms", given["group"], "n1", given["to"], 31),
    "balance": lambda _: {"job": 1},
    "backup": lambda _: {"job": 2},
    "drill": lambda _: {"job": 3},
}
