"""Device keys and passwords: a key always logs in as the same player, and never as another one."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

import pytest

from connserver.auth.player_keys import player_of
from connserver.errors import ClientError
from connserver.parts import passwords
from connserver.parts.accounts.kinds import device_hash
from connserver.parts.accounts.records import Records
from partition.testing import Client, TestWorld
from tests.support.accounts import (
    PASSWORD,
    ask,
    can_open,
    enter,
    in_flight,
    key,
    open_as,
    outcome,
    register,
    stored_bytes,
)
from tests.unit.connserver.parts.accounts.game import new_game

NEW = "battery staple"
ACCENTS = "a" + "\u0301" * 16_000 + "\u0316" * 16_000


def stored_name(world: TestWorld) -> dict[str, Any]:
    (name,) = world.all("account-name").values()
    return name


def register_with_old_hash(world: TestWorld) -> Client:
    """Register Ann as release 0.3.0 did, which derived the salt from the name."""
    with patch("connserver.parts.accounts.password_sign_in.new_scheme", return_value=""):
        ann = register(world, "ann")
    old_hash = passwords.hash_password(PASSWORD, passwords.derived_scheme("game ann"))
    assert stored_name(world)["proof"] == old_hash
    return ann


def test_a_key_opens_its_own_player_only(world: TestWorld) -> None:
    ann = open_as(world, "ann")
    ann.call("game.earn")
    assert open_as(world, "ann").call("game.earn")["result"] == 10  # a second tab, or the next day
    proofs: list[dict[str, Any]] = [{"token": key("bob")}, {"token": ""}, {"token": ann.user}, {}]
    for proof in proofs:
        with pytest.raises(ClientError, match="not logged in as"):
            world.login(ann.user, **proof)


def test_a_player_signs_in_elsewhere_and_keeps_everything(world: TestWorld) -> None:
    ann = open_as(world, "ann")
    ann.call("game.earn")
    assert ask(world, ann, "show")["name"] == ""
    assert outcome(ask(world, ann, "register", name="Ann ", password=PASSWORD)) == "ok"
    assert ask(world, ann, "show")["name"] == "ann"
    assert enter(world, "phone", "ANN") == ann.user
    assert open_as(world, "phone", ann.user).call("game.earn")["result"] == 10
    assert open_as(world, "ann", ann.user).call("game.earn")["result"] == 15


def test_names_belong_to_one_player(world: TestWorld) -> None:
    ann, bob = register(world, "ann"), open_as(world, "bob")
    assert outcome(ask(world, bob, "register", name="Ann", password=NEW)) == "taken"
    assert len(world.all("account-record")) == 1
    assert outcome(ask(world, bob, "register", name="bob", password=NEW)) == "ok"
    assert outcome(ask(world, ann, "register", name="ann2", password=NEW)) == "registered"


def test_bad_input_is_refused_before_any_work(world: TestWorld) -> None:
    ann, dora = register(world, "ann"), open_as(world, "dora")
    normalize = passwords.normalize  # type: ignore[attr-defined]

    def normalize_short(form: Any, text: str) -> str:
        assert len(text) <= 256
        return normalize(form, text)

    with (
        patch("connserver.protocol.names.normalize", normalize_short),
        patch.object(passwords, "normalize", normalize_short),
    ):
        for name in ("", "   ", "x" * 65, "a\u200bnn", "a\nnn", ACCENTS, "\ufdfa" * 64, ann.user):
            assert outcome(ask(world, dora, "register", name=name, password=PASSWORD)) == "bad_name"
            assert outcome(ask(world, dora, "enter", name=name, password=PASSWORD)) == "wrong"
        for password in ("", "1234567", ACCENTS):
            assert outcome(ask(world, dora, "register", name="dora", password=password)) == "bad_password"
            assert outcome(ask(world, dora, "enter", name="ann", password=password)) == "wrong"
            assert outcome(ask(world, ann, "change", old=password, new=NEW)) == "wrong"
            assert outcome(ask(world, ann, "change", old=PASSWORD, new=password)) == "bad_password"
        assert outcome(ask(world, ann, "delete", confirm=True, password=ACCENTS)) == "wrong"


@pytest.mark.slow(after=2)
@pytest.mark.parametrize(
    "password",
    [
        "password",
        "Password1",
        "ｑｗｅｒｔｙｕｉｏｐ",
        " " * 8,
        "ü" * 20,
        "Dora.Smith@example.org",
        "dora.smith",
    ],
)
def test_common_passwords_and_the_own_name_are_refused(world: TestWorld, password: str) -> None:
    dora, name = open_as(world, "dora"), "dora.smith@example.org"
    assert outcome(ask(world, dora, "register", name=name, password=password)) == "bad_password"
    assert outcome(ask(world, dora, "register", name=name, password=PASSWORD)) == "ok"
    assert outcome(ask(world, dora, "change", old=PASSWORD, new=password)) == "bad_password"


def test_each_hash_has_a_random_salt_and_its_parameters(world: TestWorld) -> None:
    ann = register(world, "ann")
    first = stored_name(world)
    ask(world, ann, "change", old=PASSWORD, new=PASSWORD)
    second = stored_name(world)
    assert first["scheme"] != second["scheme"] and first["proof"] != second["proof"]
    with patch.object(passwords, "_PARAMETERS", "m=16,t=2,p=1"):  # a later release raises the cost
        assert enter(world, "phone", "ann") == ann.user
    assert stored_name(world)["scheme"].startswith("$argon2id$v=19$m=16,t=2,p=1$")


@pytest.mark.slow
def test_old_hashes_are_upgraded_at_sign_in(world: TestWorld) -> None:
    ann = register_with_old_hash(world)
    assert enter(world, "bot", "ann", NEW) == "wrong" and not stored_name(world)["scheme"]
    replies = []
    tablet = open_as(world, "tablet")
    for step in world.steps_of(
        lambda: replies.append(tablet.call("account.enter", name="ann", password=PASSWORD))
    ):
        assert outcome(replies[-1]) == ann.user and passwords.is_current(stored_name(world)["scheme"]), step
    assert enter(world, "console", "ann") == ann.user and can_open(world, "ann", ann.user)


def test_a_late_upgrade_does_not_restore_a_changed_password(world: TestWorld) -> None:
    ann = register(world, "ann")
    with patch.object(passwords, "_PARAMETERS", "m=16,t=2,p=1"):
        with in_flight(
            world, open_as(world, "thief"), "enter", b"upgrade-hash", name="ann", password=PASSWORD
        ) as late:
            assert outcome(ask(world, ann, "change", old=PASSWORD, new=NEW)) == "ok"
        assert late == ["revoked"] and enter(world, "phone", "ann", NEW) == ann.user


def test_a_sign_in_that_races_with_a_rehash_is_not_called_wrong(world: TestWorld) -> None:
    ann = register(world, "ann")
    with patch.object(passwords, "_PARAMETERS", "m=16,t=2,p=1"):
        with in_flight(
            world, open_as(world, "tablet"), "enter", b"account.prove", name="ann", password=PASSWORD
        ) as late:
            assert enter(world, "ann", "ann") == ann.user
        assert late == ["unavailable"] and enter(world, "tablet", "ann") == ann.user


def test_a_new_password_signs_the_others_out(world: TestWorld) -> None:
    ann = register(world, "ann")
    enter(world, "phone", "ann")
    phone = open_as(world, "phone", ann.user)
    assert outcome(ask(world, phone, "change", old="wrong horse", new=NEW)) == "wrong"
    assert outcome(ask(world, phone, "change", old=PASSWORD, new=NEW)) == "ok"
    assert ann.closed == "kicked" and not phone.closed
    assert not can_open(world, "ann", ann.user) and can_open(world, "phone", ann.user)
    assert [enter(world, "cleared", "ann", password) for password in (PASSWORD, NEW)] == ["wrong", ann.user]


def test_a_sign_in_in_flight_does_not_outlast_the_password(world: TestWorld) -> None:
    ann = register(world, "ann")
    with in_flight(
        world, open_as(world, "thief"), "enter", b"account.admit", name="ann", password=PASSWORD
    ) as late:
        ask(world, ann, "change", old=PASSWORD, new=NEW)
    assert late == ["revoked"] and not can_open(world, "thief", ann.user)


def test_others_are_signed_out_even_if_the_changing_session_ends_first(world: TestWorld) -> None:
    ann = register(world, "ann")
    enter(world, "thief", "ann")
    with in_flight(world, ann, "change", b"generation", old=PASSWORD, new=NEW):
        ann.call("logout")
    assert can_open(world, "ann", ann.user) and not can_open(world, "thief", ann.user)


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("gateway", [False, True])
def test_a_crash_at_any_commit_changes_no_answer(world: TestWorld, gateway: bool) -> None:
    ann, phone, replies = open_as(world, "ann"), open_as(world, "phone"), []
    for client, method, fields, expected, devices in [
        (ann, "register", {"name": "ann", "password": PASSWORD}, "ok", [ann.user]),
        (phone, "enter", {"name": "nobody", "password": PASSWORD}, "wrong", [ann.user]),
        (
            phone,
            "enter",
            {"name": "ann", "password": PASSWORD},
            ann.user,
            [ann.user, device_hash(phone.user)],
        ),
        (ann, "change", {"old": PASSWORD, "new": NEW}, "ok", [ann.user]),
    ]:

        def request(client: Any = client, method: str = method, fields: Any = fields) -> None:
            replies.append(outcome(client.call(f"account.{method}", **fields)))

        for step in world.steps_of(request, gateway=gateway):
            (record,) = world.all("account-record").values()
            assert (replies[-1], record["browsers"]) == (expected, devices), (method, step)
    assert enter(world, "tablet", "ann", NEW) == ann.user


def test_no_password_key_or_address_is_logged_or_sent(world: TestWorld) -> None:
    turns: list[Any] = []
    commit = world._cluster._commit

    def record(group: int, turn: Any) -> None:
        turns.append(turn)
        commit(group, turn)

    with patch.object(world._cluster, "_commit", record):
        ann = register_with_old_hash(world)
        enter(world, "phone", "ann", address="203.0.113.7")
        enter(world, "phone", "my horse in the name field", address="203.0.113.7")
        ask(world, ann, "change", old=PASSWORD, new=NEW)
        assert outcome(ask(world, ann, "delete", confirm=True, password=NEW)) == "ok"
    text = repr([(turn.entry, turn.outbox_messages) for turn in turns])
    assert "account-name" in text
    assert not any(secret in text for secret in ("horse", "staple", key("ann"), "203.0.113"))


def test_a_failed_continuation_parks_no_hash_and_can_be_retried() -> None:
    world = TestWorld([new_game()])
    ann = register(world, "ann")
    enter(world, "thief", "ann")
    old_hash = stored_name(world)["proof"]
    with patch.object(Records, "sign_out", side_effect=RuntimeError):
        assert outcome(ask(world, ann, "change", old=PASSWORD, new=NEW)) == "parked"
    assert old_hash not in stored_bytes(world) and stored_bytes(world).count(stored_name(world)["proof"]) == 1
    group = world._cluster.groups[ann.group]
    (parked,) = group.retries.describe()
    group.retry_call(int(parked.call, 16))
    assert not can_open(world, "thief", ann.user) and can_open(world, "ann", player_of(key("ann")))
