"""The recipe of docs/players.md imports accounts, whose players sign in with their old passwords."""

from unittest.mock import Mock

import pytest
from passlib import hash as hashes
from passlib.context import CryptContext

from connserver.parts.passwords import FREE_ATTEMPTS
from connserver.testing import TestWorld
from tests.support.docs import python_blocks

HEAD = """
from connserver import *
from connserver.parts import Accounts
plugin = Plugin("game", "1.0")

@plugin.kind("player", user=True)
class Player(Object):
    gold: int = 0
"""
BCRYPT = hashes.bcrypt.using(rounds=4)


def start(end_of_fill=""):
    names = {}
    exec(HEAD + python_blocks("players.md")[4].rstrip() + end_of_fill, names)
    world = TestWorld([names["plugin"]], groups=3)
    return world, world.guest("script", roles=["importer"])


def enter(world, device, password, name="ANN"):
    return world.guest(device).call("account.enter", name=name, password=password)


@pytest.mark.parametrize(
    ("hasher", "password"),
    [
        (BCRYPT, "plum"),
        (BCRYPT.using(ident="2y"), "ﬁve plums " * 10),  # PHP's form; past 72 bytes, and not in NFKC
        (hashes.django_pbkdf2_sha256.using(rounds=1), "password"),
        (hashes.pbkdf2_sha256.using(rounds=1), "an old plum"),
        (hashes.scrypt.using(rounds=1), "an old plum"),
        (hashes.phpass.using(rounds=7), "an old plum"),
    ],
)
def test_an_old_password_signs_in_and_is_then_hashed_our_way(hasher, password):
    world, importer = start()
    old_hash = hasher.hash(password.encode()[:72])
    user = importer.call("old.import", name="Ann", old_hash=old_hash, gold=80)["user"]
    assert enter(world, "thief", "a guess")["code"] == "wrong"
    assert enter(world, "phone", password)["user"] == user
    assert world.fields(world.guest("phone", user=user))["gold"] == 80
    assert world.fields("account-name:ann")["scheme"].startswith("$argon2id$")
    assert enter(world, "tablet", password)["user"] == user
    world.check()


def test_an_import_takes_effect_once_whatever_crashes():
    world, importer = start()
    row = {"name": "ann", "old_hash": BCRYPT.hash("plum"), "gold": 80}
    for step in world.steps_of(lambda: importer.call("old.import", **row)):
        assert importer.call("old.import", **row | {"gold": 1})["code"] == "taken", step
        assert sorted(player["gold"] for player in world.all("player").values()) == [0, 80], step
    world.advance(400 * 86_400)
    assert enter(world, "phone", "plum")["status"] == 0  # unlike a guest, it has not expired
    world.check()


@pytest.mark.parametrize("failure", ["Refused('taken', 'too rich')", "KeyError"])
def test_a_player_who_cannot_be_filled_is_not_imported(failure):
    world, importer = start(f"\n    if gold > 99: raise {failure}")
    row = {"name": "ann", "old_hash": BCRYPT.hash("plum"), "gold": 100}
    for step in world.steps_of(lambda: importer.call("old.import", **row)):
        assert importer.call("old.import", **row)["code"] == "not_filled", step
        assert len(world.all("player")) == 1 and not world.all("account-name"), step
    world.incidents.clear()
    user = importer.call("old.import", **row | {"gold": 80})["user"]
    assert enter(world, "phone", "plum")["user"] == user
    assert not world.parked and not world.discarded
    world.check()


def test_rows_that_cannot_work_are_refused():
    world, importer = start()
    good = BCRYPT.hash("x")
    for old_hash in ("5f4dcc3b", good[:50], f"{good} ", good.replace("$04$", "$19$")):
        assert importer.call("old.import", name="ann", old_hash=old_hash, gold=1)["code"] == "bad_hash"
    assert importer.call("old.import", name=" ", old_hash=BCRYPT.hash("x"), gold=1)["code"] == "bad_name"
    assert world.guest("eve").call("old.import", name="ann", old_hash="", gold=1)["error"] == "forbidden"
    assert not world.all("account-name")


@pytest.mark.parametrize("leave_out", [[], ["access:staff"]])
def test_a_restore_repeats_an_import_with_its_data_or_not_at_all(leave_out):
    world, importer = start()
    backup = world.backup()
    row = {"name": "ann", "old_hash": BCRYPT.hash("plum"), "gold": 80}
    importer.call("old.import", **row)
    world.restore(backup, *leave_out)
    world.restore(backup)
    again = world.guest("script").call("old.import", **row | {"gold": 90})
    assert again.get("code") == (None if leave_out else "taken")
    user = enter(world, "phone", "plum")["user"]
    assert world.fields(world.guest("phone", user=user))["gold"] == (90 if leave_out else 80)
    assert not world.parked


def test_a_repeated_import_whose_last_step_is_refused_fills_its_player_once():
    naming = """
    return ctx.call(me, take_name)

@plugin.internal
def take_name(ctx, me: Player):
    if taken:
        raise Refused("taken")

taken = []
"""
    names = {}
    exec(HEAD + python_blocks("players.md")[4].rstrip() + naming, names)
    world = TestWorld([names["plugin"]])
    importer = world.guest("script", roles=["importer"])
    backup = world.backup()
    user = importer.call("old.import", name="ann", old_hash=BCRYPT.hash("plum"), gold=80)["user"]
    names["taken"].append("ann")
    world.restore(backup)
    assert enter(world, "phone", "plum")["user"] == user
    ann = world.guest("phone", user=user)
    assert world.fields(ann)["gold"] == 80
    world.put(ann, gold=95)
    world.use([names["plugin"]])
    world.advance(5)
    assert world.fields(ann)["gold"] == 95


@pytest.mark.parametrize("failure", [ValueError("any wording"), MemoryError(), OSError()])
def test_a_failing_verifier_neither_calls_a_password_wrong_nor_counts_a_guess(monkeypatch, failure):
    world, importer = start()
    user = importer.call("old.import", name="ann", old_hash=BCRYPT.hash("plum"), gold=80)["user"]
    with monkeypatch.context() as patch:
        patch.setattr(CryptContext, "verify", Mock(side_effect=failure))
        for number in range(FREE_ATTEMPTS * 3):
            assert enter(world, f"phone{number}", "plum")["error"] == "plugin_error"
    assert enter(world, "phone", "plum")["user"] == user


def test_a_password_that_bcrypt_cannot_take_causes_no_incident():
    world, importer = start()
    importer.call("old.import", name="ann", old_hash=BCRYPT.hash("plum"), gold=80)
    assert enter(world, "phone", "plum\0")["error"] == "bad_message"
