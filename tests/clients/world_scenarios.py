"""Scenarios for the worlds of the client libraries: world_vectors.json, and a membership's life cycle.

A library's runner plays each scenario with a new client on a socket in memory. Besides those of "World test
vectors" in docs/reference/netcode.md, there are these steps:

* `connect`: replace the connection.
* `reply`: answer the unanswered requests for this method with `fields`.
* `join_world`, `join`, `call`, `stop`, `leave`: call this method.
* `position`: read the tile there.
* `walk_to_scene`: walk to a scene position. `scene`: read those of the entities.

The notifications `state` and `tracked` have their values, the latter as `[map, instance, x, y]` by ID.

For each step, the runner returns `sent` and `told`, the other requests as `asked`, the corners of new
chunks as `loaded`, and what it has read as `draw` or `tile`. `claim` is that of a join that it has sent.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from itertools import groupby
from pathlib import Path
from typing import Any

from tests.clients.floor_cases import TIMES, slanted_bridge, steered_walks
from tests.clients.netcode_vectors import is_close

Step = dict[str, Any]

SLIDE_VECTORS = Path(__file__).with_name("slide_vectors.json")
VECTORS = json.loads(Path(__file__).with_name("world_vectors.json").read_text())
OFFSET = VECTORS["offset"]
ZONE = "realm:land:0,0.1"
NOW = 100 + OFFSET
JOINED = {"room": "realm", "seq": 0, "key": "me", "claim": 7}
REPLACED = {"msg": "room.left", "room": "realm", "reason": "replaced"}
SESSION = {"user": "ann", "resume": "token"}
ARRIVED = [["joined", "realm"], ["map", "land"], ["enter", "me"]]
STANDING = [0, [(NOW - 1) * 1000, 0, 1050, 1050], "Ann"]
WALKING = [0, [NOW * 1000, 400, 1050, 1050, 1850, 1050], "Ann"]
ORC = [1, [NOW * 1000, 400, 500, 500, 2500, 500], 10]


def frame(values: Step, **fields: object) -> Step:
    return {"msg": "room.shared", "room": ZONE, "set": values, **fields}


def whole(values: Step | None = None, *, epoch: int = 1, ack: int = 0, **map_fields: object) -> Step:
    description = VECTORS["worlds"][0]["steps"][0]["receive"]["world"]
    world = {**description, "map": {**description["map"], **map_fields}}
    values = {"self": STANDING, "own": [4, 100], **(values or {})}
    return frame(values, all=True, epoch=epoch, ack=ack, avatar="me", world=world)


def chunk(wall: int, digest: str = "d1") -> Step:
    """Answer the requests for chunks with one whose column `wall` is solid."""
    fields = {"digest": digest, "solid": [2**wall] * 32, "layers": [[7, 33, 2**31 + 9, 991]]}
    return {"reply": "realm.chunk", "fields": fields}


def steer(number: int, dx: int, time: float = NOW) -> list[object]:
    return [ZONE, number, "avatar.steer", {"dx": dx, "dy": 0}, time]


def log_in(rtt: float = 0) -> list[Step]:
    return [
        {"at": 90, "connect": True},
        {
            "at": 90 + rtt,
            "reply": "hello",
            "fields": {"time_ms": (90 + rtt / 2 + OFFSET) * 1000, "unix_offset": -60},
        },
        {"reply": "login", "fields": SESSION},
    ]


def join(first: Step, told: Sequence[object] = ARRIVED) -> list[Step]:
    return [
        {"at": 100, "join_world": "realm"},
        {"receive": first},
        {"reply": "room.join", "fields": JOINED, "told": told},
    ]


def from_vectors(scenario: Step) -> list[Step]:
    first, *others = scenario["steps"]
    others = [
        {**step, "reply": "realm.chunk", "fields": step["chunk"]} if "chunk" in step else step
        for step in others
    ]
    return [*log_in(scenario["rtt"]), *join(first["receive"], [ARRIVED[0], *first["told"]]), *others]


def across_the_map() -> list[Step]:
    """Teleport until more chunks have been needed than are kept."""
    steps: list[Step] = []
    for index in range(30):
        row = [0, [NOW * 1000, 0, 10000 + 9600 * index, 10000], "Ann"]
        steps.append({"at": 101 + index, "receive": frame({"self": row}), "told": [["change", "me"]]})
        steps += [{"upkeep": True}, chunk(0), chunk(0), chunk(0)]
    return steps


IN_WORLD = [*log_in(), *join(whole())]
HOLDING_A_KEY = [
    {"steer": [1, 0], "sent": [steer(1, 1)]},
    {"receive": frame({"self": WALKING}, ack=1), "told": [["change", "me"]]},
]
CROWD = [
    *log_in(),
    *join(whole({"near": {f"orc{number}": ORC for number in range(50)}})),
    chunk(31),
    *HOLDING_A_KEY,
]
"""Fifty orcs and the avatar are walking."""


def patch(x: int, y: int, solid: int, tile: int, size: int = 1) -> list[object]:
    return [x, y, size, [solid] * size, [[tile, size * size]]]


def editable(**map_fields: Any) -> Step:
    return whole(editable=True, width=96, height=96, **map_fields)


PARTY = {"state": {"night": True}, "tracked": {"bob": ["cave", "x", 150, 225]}}
PARTY_TOLD = [["state", {"night": True}], ["tracked", {"bob": ["cave", "x", 1.5, 2.25]}]]
PUSHED: list[Step] = [
    {"receive": editable(), "told": [["map", "land"]], "asked": []},
    {"receive": frame({}, tiles=[patch(63, 2, 1, 5)]), "loaded": [], "position": [63, 2], "tile": None},
    {
        "receive": frame(
            {}, tiles=[patch(32, 0, 0, 7, 32), patch(0, 32, 0, 8, 32), patch(63, 2, 1, 2**31 + 9)]
        ),
        "loaded": [[32, 0], [0, 32], [63, 2]],
    },
    {"position": [63, 2], "tile": ["solid", 2**31 + 9]},
    {"position": [62, 2], "tile": ["free", 7]},
    {"receive": frame({}, tiles=[patch(62, 2, 1, 5), patch(63, 2, 0, 0)])},
    {"position": [63, 2], "tile": ["free", 0]},
    {"receive": editable(), "position": [62, 2], "tile": ["solid", 5]},
    {"receive": editable(digest="d2"), "told": [["map", "land"]], "position": [0, 32], "tile": ["free", 8]},
    {"receive": frame({}, window=[0, 0, 1, 0]), "position": [0, 32], "tile": None},
    {"position": [62, 2], "tile": ["solid", 5]},
    {
        "receive": editable(layers=["floor"], digest="d2"),
        "told": [["map", "land"]],
        "position": [62, 2],
        "tile": None,
    },
    {"receive": editable() | {"tiles": [patch(32, 0, 0, 7, 32)]}, "told": [["map", "land"]]},
    {"receive": frame({}, **PARTY), "told": PARTY_TOLD},
    {"receive": frame({})},
    {"receive": editable() | PARTY},
    {"receive": frame({}, tracked={}), "told": [["tracked", {}]]},
    {"receive": editable(), "told": [["state", {}]], "position": [62, 2], "tile": ["free", 7]},
    {
        "receive": editable(instance="ann", values={"self": WALKING}),
        "told": [["map", "land"], ["change", "me"]],
    },
    {"position": [62, 2], "tile": None},
]
"""Tiles, state and tracked entities in frames. The JavaScript and Python libraries play these steps too."""


def on_hills() -> list[Step]:
    """Orcs stand on a slope, beside a gap, at the corner of a cliff, and in the gap."""
    heights = [100, 1, 200, 1, 0, 30, 300, 1, 500, 1, 0, 32, 900, 1, 0, 957]
    points = {"slope": (6440, 30), "edge": (6490, 50), "corner": (6490, 90), "gap": (6600, 50)}
    near = {name: [1, [NOW * 1000, 0, *point], 10] for name, point in points.items()}
    me = [0, [NOW * 1000, 400, 6425, 25, 6825, 25], "Ann"]
    scene = {"origin": [-16, -2, 32], "resolution": 2}
    orcs = {
        "slope": [48.4, -0.47, 32.3],
        "edge": [48.9, 1.5, 32.5],
        "corner": [48.9, 3, 32.9],
        "gap": [50, -2, 32.5],
    }
    first = whole({"self": me, "near": near}, width=160, height=32, scene=scene)
    return [
        *log_in(),
        *join(first, [*ARRIVED, *(["enter", name] for name in near)]),
        {
            "reply": "realm.chunk",
            "fields": {"digest": "d1", "solid": [0] * 32, "layers": [heights]},
            "loaded": [[128, 0], [96, 0]],
        },
        {"scene": {**orcs, "me": [48.25, -1, 32.25]}},
        {"at": 100.5, "scene": {**orcs, "me": [50.25, -1, 32.25]}},
        {"walk_to_scene": [4, 9, 35], "sent": [[ZONE, 1, "avatar.walk", {"x": 20, "y": 3}, NOW + 0.3]]},
    ]


def on_floors() -> dict[str, list[Step]]:
    """The avatar is predicted on the server's floors, and an orc follows the elevations of its route."""
    tiles, scenarios = slanted_bridge(), dict[str, list[Step]]()
    answer = {"reply": "realm.chunk", "fields": {"digest": tiles.describe()["digest"], **tiles.chunk(0, 0)}}
    for number, walk in enumerate(steered_walks(tiles)):
        first = whole({"self": [0, [(NOW - 1) * 1000, *walk["standing"]], "Ann"]}, **tiles.describe())
        first["world"]["any_angle"] = True
        (dx, dy), positions = walk["heading"], zip(TIMES, walk["positions"], strict=True)
        scenarios[f"walk {number} on floors"] = [
            *log_in(),
            *join(first),
            answer,
            {"steer": [dx, dy], "sent": [[ZONE, 1, "avatar.steer", {"dx": dx, "dy": dy}, NOW]]},
            *({"at": 100 + seconds, "scene": {"me": position}} for seconds, position in positions),
        ]
    climbing = [0, [NOW * 1000, 400, 100, 100, 900, 100, [0, 200, 0, 600, 300]], "Ann"]
    click = [ZONE, 1, "avatar.walk", {"x": 4, "y": 6, "elevation": 3}, NOW + 2.8]
    scenarios["without its chunk, an entity has the elevation of its route"] = [
        *log_in(),
        *join(whole({"self": climbing}, **tiles.describe())),
        {"at": 101, "scene": {"me": [5, 1.5, 1]}},
        {"at": 103, "scene": {"me": [9, 3, 1]}},
        {"walk_to_scene": [4, 3, 6], "sent": [click]},
    ]
    flat = [[100, 1024], [0, 1024], [400, 1024], [0, 1024]]
    wall = [12, 12, 1, [0, 1], [[100, 1], [0, 1], [400, 1], [5, 1]]]
    for name, elevation, x in (("below", 0, 9), ("beside", 3, 5.87)):
        standing = [0, [(NOW - 1) * 1000, 0, 500, 625, [elevation * 100]], "Ann"]
        first = whole({"self": standing}, **tiles.describe(), editable=True)
        scenarios[f"an avatar {name} a wall that was built upstairs"] = [
            *log_in(),
            *join(first | {"tiles": [[0, 0, 32, [0] * 64, flat], wall]}),
            {"steer": [1, 0], "sent": [steer(1, 1)]},
            {"at": 101, "scene": {"me": [x, elevation, 6.25]}},
        ]
    return scenarios


SCENARIOS: dict[str, list[Step]] = {
    **on_floors(),
    "positions in a 3D scene": on_hills(),
    **{scenario["name"]: from_vectors(scenario) for scenario in VECTORS["worlds"]},
    "frames carry tiles, state and tracked entities": [*IN_WORLD, *PUSHED],
    "the first frame's state is reported": [
        *log_in(),
        *join(whole() | PARTY, [*ARRIVED[:2], *PARTY_TOLD, ARRIVED[2]]),
    ],
    "the first frame follows the reply, and a second join shares the first": [
        *log_in(),
        {"at": 100, "join_world": "realm", "asked": ["room.join"]},
        {"join_world": "realm", "asked": []},
        {"reply": "room.join", "fields": JOINED},
        {"receive": whole(), "told": [ARRIVED[0], *ARRIVED]},
        {"join_world": "realm", "asked": [], "told": ARRIVED[:1]},
        {"call": "realm.drink", "asked": ["realm.drink"]},
        {"reply": "realm.drink", "fields": {}, "told": [["called", "realm.drink"]]},
    ],
    "a key that is released while disconnected stops the avatar after the resume": [
        *IN_WORLD,
        *HOLDING_A_KEY,
        {"input": "realm.hit", "args": {}, "sent": [[ZONE, 2, "realm.hit", {}, NOW - 0.2]]},
        {"connect": True, "asked": ["session.resume"]},
        {"steer": [0, 0]},
        {"reply": "session.resume", "fields": SESSION},
        {"input": "realm.take", "args": {}},
        {
            "receive": whole({"self": WALKING}, epoch=0, ack=1),
            "sent": [[ZONE, 2, "realm.hit", {}, NOW - 0.2], steer(3, 0)],
            "asked": ["realm.chunk"],
        },
    ],
    "a new session rejoins, and does not repeat the inputs of the old one": [
        *IN_WORLD,
        {"input": "realm.hit", "args": {}, "sent": [[ZONE, 1, "realm.hit", {}, NOW - 0.2]]},
        {"connect": True},
        {"reply": "session.resume", "fields": {"status": 1, "error": "session_expired", "reason": "late"}},
        {"reply": "login", "fields": SESSION, "asked": ["room.join"]},
        {"reply": "room.join", "fields": JOINED},
        {"receive": whole({"near": {"orc": ORC}}, epoch=0), "told": [["enter", "orc"]]},
        {"steer": [1, 0], "sent": [steer(2, 1)]},
    ],
    "a click while disconnected is sent after the resume": [
        *IN_WORLD,
        {"connect": True},
        {"walk_to": [3, 4]},
        {"reply": "session.resume", "fields": SESSION},
        {"receive": whole(), "sent": [[ZONE, 1, "avatar.walk", {"x": 3, "y": 4}, NOW - 0.2]]},
    ],
    "a rejoin presents its claim, and accepts that it was replaced": [
        *IN_WORLD,
        {"connect": True},
        {"reply": "session.resume", "fields": {"status": 1, "error": "session_expired", "reason": "late"}},
        {"reply": "login", "fields": SESSION, "claim": 7},
        {"reply": "room.join", "fields": {"room": "realm", "seq": 0}},
        {"receive": REPLACED, "told": [["left", "replaced"]]},
    ],
    "delayed events precede the end of the world": [
        *IN_WORLD,
        {"receive": frame({}, t=NOW, events=[["bite", "orc", 0, 0, {}]])},
        {"receive": REPLACED, "told": [["event", "bite"], ["left", "replaced"]]},
    ],
    "a frame from the future makes the clock follow a step": [
        *IN_WORLD,
        *(
            step
            for at in range(100, 301, 10)
            for step in ({"at": at}, {"reply": "time", "fields": {"time": at + OFFSET}})
        ),
        {"at": 301, "receive": frame({}, t=601 + OFFSET)},
        {"reply": "time", "fields": {"time": 601 + OFFSET}},
        {"steer": [1, 0], "sent": [steer(1, 1, 601 + OFFSET)]},
    ],
    "a walk is stopped, and a rejection is only a warning": [
        *IN_WORLD,
        {"walk_to": [12.5, 3], "sent": [[ZONE, 1, "avatar.walk", {"x": 12.5, "y": 3}, NOW - 0.2]]},
        {"steer": [0, 0]},
        {"stop": True, "sent": [steer(2, 0)]},
        {
            "receive": {"msg": "room.rejected", "room": ZONE, "input": 2, "method": "avatar.steer"}
            | {"error": "refused", "reason": "stunned"}
        },
    ],
    "chunks load by digest": [
        *IN_WORLD,
        {"position": [12, 3], "tile": None},
        {"position": [-1, 3], "tile": ["solid", 0]},
        {**chunk(31, "old"), "loaded": []},
        {"upkeep": True, "asked": []},
        {"at": 101.1, "upkeep": True, "asked": ["realm.chunk"]},
        {**chunk(31), "loaded": [[0, 0]]},
        {"position": [0, 1], "tile": ["free", 7]},
        {"position": [31, 1], "tile": ["solid", 2**31 + 9]},
        {"receive": whole(instance="ann"), "told": [["map", "land"], ["change", "me"]], "asked": []},
        {"receive": whole(instance="ann", digest="d2"), "told": [["map", "land"]], "asked": ["realm.chunk"]},
        {"position": [0, 1], "tile": None},
    ],
    "the nearest chunks load first, and only the most recently needed are kept": [
        *log_in(),
        *join(whole({"self": [0, [NOW * 1000, 0, 9900, 9700], "Ann"]}, width=4096, height=4096)),
        {**chunk(0), "loaded": [[96, 96], [96, 64], [64, 96], [64, 64]]},
        *across_the_map(),
        {"position": [97, 97], "tile": None},
        {"position": [97 + 96 * 2, 97], "tile": ["free", 2**31 + 9]},
        {"position": [97 + 96 * 29, 97], "tile": ["free", 2**31 + 9]},
    ],
    "another session takes over, and the world can be joined again": [
        *IN_WORLD,
        {"receive": REPLACED, "told": [["left", "replaced"]]},
        {"receive": frame({"near": {"orc": ORC}})},
        {"input": "realm.hit", "args": {}},
        {"steer": [1, 0]},
        *join(whole()),
    ],
    "a frame that crosses a leave does not start the next membership": [
        *IN_WORLD,
        {"leave": True, "asked": ["room.leave"], "told": [["left", "left"]]},
        {"join_world": "realm", "asked": []},
        {"receive": whole({"near": {"orc": ORC}}, epoch=5)},
        {"reply": "room.leave", "fields": {}, "asked": ["room.join"]},
        {"reply": "room.join", "fields": JOINED},
        {"receive": whole(), "told": ARRIVED},
    ],
    "rooms and worlds are not confused, and a refused join can be repeated": [
        *log_in(),
        {"join_world": "lobby"},
        {"reply": "room.join", "fields": {"seq": 0}, "asked": ["room.leave"]},
        {"reply": "room.leave", "fields": {}, "told": [["failed", "not_found"]]},
        {"join": "realm"},
        {"receive": whole(), "asked": ["room.leave"], "told": [["failed", "bad_argument"]]},
        {"reply": "room.join", "fields": JOINED},
        {"reply": "room.leave", "fields": {}},
        {"join_world": "realm"},
        {
            "reply": "room.join",
            "fields": {"status": 1, "error": "refused", "reason": "banned"},
            "told": [["failed", "refused"]],
        },
        *join(whole()),
    ],
}


def by_type(told: Sequence[list[str]]) -> list[list[list[str]]]:
    """Notifications of one type may be in any order."""
    return [sorted(group) for _, group in groupby(told, key=lambda notification: notification[0])]


def check_results(results: Sequence[Sequence[Step]], scenarios: dict[str, list[Step]] = SCENARIOS) -> None:
    for (name, steps), actual_steps in zip(scenarios.items(), results, strict=True):
        for index, (step, actual) in enumerate(zip(steps, actual_steps, strict=True)):
            expected = {
                key: step[key] for key in ("asked", "loaded", "draw", "tile", "scene", "claim") if key in step
            }
            expected |= {"sent": step.get("sent", []), "told": by_type(step.get("told", []))}
            found = {key: actual[key] for key in expected} | {"told": by_type(actual["told"])}
            assert is_close(found, expected), f"{name}, step {index}: {found} instead of {expected}"


def check_slides(routes: Sequence[Sequence[float]]) -> None:
    assert routes == [case["route"] for case in json.loads(SLIDE_VECTORS.read_text())["cases"]]
