"""Large maps of small records under random handlers, beside a plain model, clients' copies and snapshots."""

from copy import deepcopy
from dataclasses import dataclass
from enum import StrEnum
from random import Random
from typing import TypedDict

import pytest

from connserver import Context, Member, Plugin, Ref, Refused, RoomObject, method, shared
from connserver.protocol.plain_values import to_plain
from connserver.testing import TestWorld


class Mood(StrEnum):
    CALM = "calm"
    WILD = "wild"


@dataclass
class Unit:
    x: float
    hp: int
    name: str | None
    mood: Mood


class Row(TypedDict):
    x: float
    hp: int
    name: str | None
    mood: str


VALID = {
    "x": [1, 1.0, 2.5, 70_000.5],
    "hp": [0, 1, 999],
    "name": [None, "a", "two\nlines"],
    "mood": list(Mood),
}
INVALID = [("x", float("nan")), ("x", "1"), ("x", True), ("hp", 1.0), ("hp", 2**53), ("name", 5), ("z", 1)]


def arena(record, handlers, *, fast=True):
    plugin = Plugin("game", "1")

    @plugin.room("arena")
    class Arena(RoomObject):
        units: dict[str, record] = shared({}, fast=fast)

        @method("arena.run")
        def run(self, ctx: Context, member: Member) -> None:
            handlers[-1](self.units)

    return plugin


def members(entry):
    return entry if isinstance(entry, dict) else vars(entry)


def new(record):
    return record(x=0.5, hp=1, name=None, mood=Mood.CALM if record is Unit else "calm")


def play(units, record, seed, held):
    r = Random(seed)
    for _ in range(r.randint(1, 3)):
        keys = list(units)
        some = r.sample(keys, min(len(keys), r.choice([1, 2, 30])))
        match r.randrange(8) if len(keys) > 40 else 0:
            case 0:
                units.update((f"u{r.randrange(200)}", new(record)) for _ in range(r.choice([1, 20])))
            case 1 | 2:
                share = r.choice([0.1, 0.7, 1.0])
                for unit in units.values():
                    members(unit)["x"] += 0.25 * (r.random() < share)
            case 3 | 4:
                name = r.choice(list(VALID))
                for key in some:
                    value = r.choice(VALID[name])
                    members(units[key])[name] = value if record is Unit else to_plain(value)
            case 5:
                unit = units.pop(some[0])
                if r.random() < 0.5:
                    units[some[0]] = unit
            case 6:
                units[some[0]], units[keys[0]] = units[keys[0]], units[some[0]]
            case 7:
                members(units[some[0]])["hp"] += 1
                held.append(r.choice([members, lambda unit: unit])(units[some[0]]))


def typed(units):
    return {
        key: {name: (type(value), value) for name, value in members(unit).items()}
        for key, unit in units.items()
    }


@pytest.mark.parametrize("fast", [True, False])
@pytest.mark.parametrize("record", [Unit, Row])
@pytest.mark.parametrize("steps", [80, pytest.param(600, marks=pytest.mark.slow)])
def test_handlers_clients_and_restarts_agree_with_plain_python(record, fast, steps):
    r, handlers, held, model = Random(steps), [], [], {}
    world = TestWorld([arena(record, handlers, fast=fast)])
    ann = world.login("ann")
    room = ann.join("arena")

    def handler(units):
        if compares:
            assert typed(units) == typed(model) and list(units) == list(model)
        play(units, record, seed, held)
        if ending == "refuse":
            raise Refused("no")
        if ending == "invalid":
            name, value = r.choice(INVALID)
            members(units[r.choice(list(units))])[name] = value

    handlers.append(handler)
    for step in range(steps):
        seed, compares = r.random(), r.random() < 0.3
        ending = r.choice(["commit"] * 6 + ["refuse", "invalid"]) if len(model) > 20 else "commit"
        reply = ann.call("arena.run", room=room)
        assert (reply["status"] == 0) == (ending == "commit"), world.incidents
        assert all("field 'units'" in text for text in world.incidents.values())
        assert bool(world.incidents) == (ending == "invalid")
        world.incidents.clear()
        if ending == "commit":
            play(model, record, seed, [])
        while held:  # what a plugin has kept no longer belongs to the object
            members(held.pop())["hp"] = -5
        if step % 50 == 49:
            world.advance(1)
            world.restart(1)
        if r.random() < 0.6:
            world.advance(0.2)
            expected = typed(to_plain(deepcopy(model)))
            assert typed(ann.shared(room)["units"]) == expected
            if r.random() < 0.05:
                newcomer = world.login(f"newcomer{step}")
                assert typed(newcomer.shared(newcomer.join("arena"))["units"]) == expected


def test_a_reference_in_a_text_member_is_a_string_in_the_next_handler():
    world = TestWorld([arena(Unit, handlers := [], fast=False)])
    ann, seen = world.login("ann"), []
    room = ann.join("arena")
    for handler in (
        lambda units: units.update((f"u{number}", new(Unit)) for number in range(100)),
        len,
        lambda units: setattr(units["u1"], "name", Ref(5)),
        lambda units: seen.append(type(units["u1"].name)),
    ):
        handlers.append(handler)
        ann.call("arena.run", room=room)
    assert seen == [str]
