"""Measures what it costs to show each viewer only its part of a fast field.

    .venv/bin/python scripts/bench/audiences.py [--only WORD,WORD] [TREE...]

Each case is a room in which all entries move in every tick. With teams, a third of the entries goes to each
of two teams and a third to both, and 2 % change their audience per tick. The figures are medians of a
primary's CPU time per tick in µs, without sockets. All cases and source trees take turns on one core. The
ratio compares a tree with the first one that has the case.
"""

import argparse
import gc
import json
import sys
import tempfile
from dataclasses import make_dataclass
from inspect import signature
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple

from handler_costs import ROOM, STEP_S, TURN_STEPS, Workers
from trees import THIS_TREE, source_tree, start_workers, take_turn

from connserver import Context, Member, Plugin, RoomObject, every, shared

AUDIENCES: Final = ("#0", "#1", "#0 #1")


class Case(NamedTuple):
    """`options` are those of `shared`. Without `units`, each member has an entry."""

    options: dict[str, Any]
    members: int
    units: int = 0
    has_sets: bool = False


TEAMS: Final = {"seen_by": "audience"}
CASES: Final = {
    "owner, 8 members": Case({"owner": True}, 8),
    "owner, 200 members": Case({"owner": True}, 200),
    "role, 200 members": Case({"roles": ["admin"]}, 200),
    "circle, 8 members": Case({"at": ("x", "y")}, 8),
    "circle, 100 members": Case({"at": ("x", "y")}, 100),
    "400 units, public": Case({}, 8, 400),
    "400 units, teams": Case(TEAMS, 8, 400),
    "400 units, teams, sets": Case(TEAMS, 8, 400, has_sets=True),
    "400 units, teams, 200 members": Case(TEAMS, 200, 400),
    "4,000 units, public": Case({}, 8, 4000),
    "4,000 units, teams": Case(TEAMS, 8, 4000),
    "4,000 units, teams, 200 members": Case(TEAMS, 200, 4000),
}


def plugin_for(case: Case) -> Plugin:
    """Declare the room of a case."""
    plugin = Plugin("bench", version="1")
    audience_type = set[str] if case.has_sets else str
    unit_type: Any = make_dataclass("Unit", [("x", float), ("y", float), ("audience", audience_type)])
    teams_option: dict[str, Any] = {"teams": True} if "seen_by" in case.options else {}

    def audience(number: int) -> Any:
        names = AUDIENCES[number % len(AUDIENCES)]
        return set(names.split()) if case.has_sets else names

    @plugin.room(ROOM)
    class Room(RoomObject):
        units: dict[str, unit_type] = shared({}, fast=True, **case.options)
        sides: dict[str, str] = shared({}, **teams_option)

        def on_create(self, ctx: Context) -> None:
            self.units = {f"u{n}": unit_type(0.0, 0.0, audience(n)) for n in range(case.units)}

        def on_join(self, ctx: Context, member: Member) -> None:
            number = len(self.sides)
            self.sides[member.key] = f"#{number % 2}"
            if not case.units:
                self.units[member.key] = unit_type(number % 10 * 10.0, number // 10 * 10.0, "")
            if "at" in case.options:
                ctx.follow("units", member.key, 25)

        @every(hz=1 / STEP_S)
        def tick(self, ctx: Context) -> None:
            for unit in self.units.values():
                unit.x += 0.125
            turn = round(ctx.now / STEP_S)
            for number in range(turn % 50, case.units, 50):
                self.units[f"u{number}"].audience = audience(number + turn // 50)

    return plugin


def serve(folder: Path) -> None:
    """Answer the name of a case with the time of one tick, or with None if this tree lacks its options."""
    rooms: dict[str, Workers] = {}
    gc.set_threshold(50_000, 20, 100)  # as in a worker
    for name in map(str.strip, sys.stdin):
        case = CASES[name]
        if not case.options.keys() <= signature(shared).parameters.keys():
            print(json.dumps(None), flush=True)
            continue
        if name not in rooms:
            (folder / name).mkdir()
            rooms[name] = Workers(plugin_for(case), folder / name)
            for connection in range(1, case.members + 1):
                rooms[name].join(connection, roles=["admin"] * (connection % 10 == 0))
                rooms[name].tick()
            gc.freeze()  # or a collection would cost more in the tree that has more cases
        rooms[name].totals.clear()
        for _ in range(TURN_STEPS):
            rooms[name].tick()
        print(json.dumps(rooms[name].totals["primary"] / TURN_STEPS), flush=True)


def compare(options: argparse.Namespace) -> None:
    """Print a line for each case."""
    children = start_workers(options.trees)
    names = [name for name in CASES if any(word in name for word in options.only.split(","))]
    turns = [
        {name: [take_turn(each, name) for each in children] for name in names} for _ in range(options.turns)
    ]
    for name in names:
        rows = [[time for time in turn[name] if time is not None] for turn in turns]
        ratios = (f"{median(row[at] / row[0] for row in rows):5.2f}" for at in range(1, len(rows[0])))
        print(f"{name:34}", *(f"{median(column):9,.0f}" for column in zip(*rows, strict=True)), *ratios)
    for child in children:
        child.communicate()


def main() -> None:
    """Compare the trees, or measure one of them."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("trees", nargs="*", type=source_tree, metavar="TREE", default=[THIS_TREE])
    parser.add_argument("--only", default="", help="the cases whose names contain one of these words")
    parser.add_argument("--turns", type=int, default=21)
    parser.add_argument("--serve", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.serve:
        with tempfile.TemporaryDirectory() as folder:
            serve(Path(folder))
    else:
        compare(options)


if __name__ == "__main__":
    main()
