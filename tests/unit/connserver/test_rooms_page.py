"""docs/rooms.md: its Python code does what the page says."""

from __future__ import annotations

import re
from typing import Any

from partition.testing import TestWorld
from tests.support.docs import DOCS, python_blocks


def page() -> TestWorld:
    names: dict[str, Any] = {"__name__": "rooms_page"}
    for code in python_blocks("rooms.md"):
        exec(code, names)
    return TestWorld([names["plugin"]], check_logins=False)


def test_matches_and_spectators() -> None:
    world = page()
    ann, bob, eve = (world.login(name) for name in ("ann", "bob", "eve"))
    match = ann.join("match", mode="rush")
    assert bob.join("match", mode="rush") == match and bob.join("race", mode="rush") != match
    world.advance(6)
    world.put(next(iter(world.all("match"))), hands={"ann": ["ace"]}, moves=["e4"])
    assert eve.join(match, watch=True) == match
    assert eve.shared(match) == {"hands": {}, "moves": ["e4"]}
    for client in (ann, bob):
        client.call("room.leave", room=match)
    assert eve.events()[-1]["msg"] == "room.left"
    world.check()


def test_rounds() -> None:
    world = page()
    ann, bob = world.login("ann"), world.login("bob")
    duel = ann.join("duel")
    bob.join("duel")
    for client in (ann, bob):
        client.call("round.ready", room=duel)
    assert bob.shared(duel)["points"] == {"ann": 0, "bob": 0}
    world.advance(61)
    assert ann.call("round.start", room=duel)["status"] == 0
    world.check()


def test_a_party_with_a_code_finds_a_match() -> None:
    world = page()
    stranger, ann, bob = (world.login(name) for name in ("eve", "ann", "bob"))
    race = stranger.join("race", mode="rush")
    opened = ann.call("parties.open", password="rum")
    party = ann.join(str(opened["room"]))
    entered = bob.call("parties.enter", invitation=opened["invitation"], password="rum")
    assert bob.join(str(entered["room"])) == party
    for client in (ann, bob):
        client.call("round.ready", room=party)
    assert bob.shared(party)["match"] == race
    assert bob.shared(race)["places"] == {"eve": 0, "ann": 0, "bob": 0}
    for client in (ann, bob):
        client.call("room.leave", room=race)
    (field,) = re.findall(r'party\.on\("(\w+)"', (DOCS / "rooms.md").read_text(encoding="utf-8"))
    before = bob.shared(party)[field]
    ann.call("round.start", room=party)
    assert bob.shared(party)["match"] == race
    assert bob.shared(party)[field] != before, "a listener is called only if its field changes"
    world.check()


def test_a_quiz_gives_everyone_ten_seconds() -> None:
    world = page()
    ann, bob = world.login("ann"), world.login("bob")
    quiz = ann.join("quiz")
    assert bob.join("quiz") == quiz
    world.advance(35)
    world.restart(seconds=60)
    world.advance(4)
    assert bob.call("quiz.answer", room=quiz, text="42")["status"] == 0
    assert bob.shared(quiz)["solution"] == ""
    world.advance(3)
    assert ann.shared(quiz)["solution"] == "42"
    assert ann.call("quiz.answer", room=quiz, text="42")["code"] == "late"
    world.check()


def test_timers_and_calls() -> None:
    world = page()
    ann = world.login("ann", roles=["admin"])
    ann.join("mine")
    world.advance(61)
    ann.call("mine.shout")
    assert ann.shared("mine")["log"] == ["somebody has 5 gold now", "somebody has 6 gold now"]
    world.check()
