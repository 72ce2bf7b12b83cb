"""Operators can name a player by the account name as the player typed it, and reset the password."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from connserver.admin.methods import call_named
from connserver.admin.objects import call_object, list_objects
from connserver.admin.players.accounts import register_account
from connserver.admin.players.moderation import ban_user
from connserver.admin.players.sessions import all_sessions
from connserver.admin.players.users import change_roles, get_user, list_users, reset_password
from connserver.auth.player_keys import player_of
from connserver.errors import ClusterError
from connserver.parts.accounts.records import Records
from partition.testing import TestWorld
from tests.support.accounts import (
    DAY_S,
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
from tests.support.operator import operator
from tests.unit.connserver.parts.accounts.game import connect, new_game


def test_commands_accept_login_names_and_account_names(world: TestWorld) -> None:
    mira, commands = register(world, "Mira"), operator(world)
    for typed in (mira.user, "Mira", "mira", " MIRA", "Ｍira"):
        assert get_user(commands, typed).user == mira.user
    assert change_roles(commands, "Mira", ["builder"]).user == mira.user
    assert ban_user(commands, "Mira").user == mira.user and mira.closed
    with pytest.raises(ClusterError, match="no user has the login name or account name 'mir'"):
        reset_password(commands, "mir")


def test_an_account_name_cannot_capture_a_login_name(world: TestWorld) -> None:
    shop, thief = player_of(key("shop")), open_as(world, "thief")
    call_named(
        operator(world), "account-name", shop, "game.account.take-name", {"player": thief.user, "proof": b"x"}
    )
    assert change_roles(operator(world), shop, ["cashier"]).user == shop


@pytest.mark.parametrize(
    "after", ["mira", "-1.", "².", "9" * 5000], ids=["name", "negative", "digit", "long"]
)
def test_a_listing_rejects_a_malformed_cursor(world: TestWorld, after: str) -> None:
    with pytest.raises(ClusterError, match="is not a valid pagination cursor: use the `next`"):
        list_users(operator(world), after=after)


@pytest.mark.parametrize("limit", [1, 2, 100])
def test_a_search_finds_each_user_once_by_either_name(world: TestWorld, limit: int) -> None:
    players = {name: register(world, name).user for name in ("Player1", "Player2", "Mira", "Almira")}
    guest = open_as(world, "guest").user

    def search(text: str) -> list[str]:
        users, after = list[str](), ""
        while True:
            page = list_users(operator(world), text, after, limit)
            assert len(page.users) <= limit
            users += [row.user for row in page.users]
            if not (after := page.next):
                return sorted(users)

    assert search("MIRA") == sorted([players["Mira"], players["Almira"]])
    assert search("player") == sorted([*players.values(), guest])
    assert search(players["Mira"]) == [players["Mira"]]


def test_the_reset_method_accepts_the_players_spelling(world: TestWorld) -> None:
    mira = register(world, "Mira")
    password = call_object(operator(world), "account-name:Mira", "game.account.reset", {})["password"]
    assert enter(world, "phone", "mira", password) == mira.user


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("keep_identities", [False, True])
def test_a_reset_signs_everyone_out_whenever_a_worker_crashes(
    world: TestWorld, keep_identities: bool
) -> None:
    ann, guest, resets = register(world, "ann"), open_as(world, "guest"), []
    enter(world, "thief", "ann")
    thief = open_as(world, "thief", ann.user)
    connect(world, thief, "thief")
    world.drop(thief)
    for step in world.steps_of(
        lambda: resets.append(reset_password(operator(world), ann.user, keep_identities=keep_identities))
    ):
        password = resets[-1].password
        assert ann.closed and not all_sessions(operator(world), ann.user), step
        assert not can_open(world, "ann", ann.user) and not can_open(world, "thief", ann.user)
        assert password.encode() not in stored_bytes(world)
        assert connect(world, guest, "thief") == (ann.user if keep_identities else guest.user)
        assert [enter(world, "new", "ann", attempt) for attempt in (PASSWORD, password)] == [
            "wrong",
            ann.user,
        ]
    owner = open_as(world, "new", ann.user)
    assert ask(world, owner, "show")["password_was_reset"]
    assert outcome(ask(world, owner, "change", old=password, new="battery staple")) == "ok"
    assert not ask(world, owner, "show")["password_was_reset"]


def test_a_sign_in_in_flight_does_not_outlast_a_reset(world: TestWorld) -> None:
    ann = register(world, "ann")
    with in_flight(world, open_as(world, "thief"), "enter", b"account.admit", name="ann", password=PASSWORD):
        reset_password(operator(world), "ann")
    assert not can_open(world, "thief", ann.user)


def test_a_sign_out_that_fails_once_is_repeated() -> None:
    world = TestWorld([new_game()])
    ann = register(world, "ann")
    with patch.object(Records, "sign_out", side_effect=RuntimeError):
        reset_password(operator(world), "ann")
    world.advance(11)
    assert ann.closed and not can_open(world, "ann", ann.user)


def test_a_generated_password_expires_unless_it_is_used(world: TestWorld) -> None:
    users = {name: register(world, name).user for name in ("ann", "bob")}
    passwords = {name: reset_password(operator(world), name).password for name in users}
    enter(world, "phone", "ann", passwords["ann"])
    world.advance(8 * DAY_S)
    assert [enter(world, "tablet", name, passwords[name]) for name in users] == [users["ann"], "wrong"]


@pytest.mark.parametrize("account_name", ["", "Mira"])
def test_a_reset_returns_a_guests_account(world: TestWorld, account_name: str) -> None:
    guest = open_as(world, "lost")
    reset = reset_password(operator(world), guest.user, account_name=account_name)
    assert not can_open(world, "lost", guest.user)
    assert enter(world, "phone", account_name or reset.account, reset.password) == guest.user
    world.advance(100 * DAY_S)  # a guest would expire
    assert ask(world, open_as(world, "phone", guest.user), "show")["name"] == reset.account


def test_a_player_with_only_an_identity_gets_a_password_too(world: TestWorld) -> None:
    ann = open_as(world, "ann")
    connect(world, ann, "ann")
    reset = reset_password(operator(world), ann.user, keep_identities=True)
    assert enter(world, "phone", reset.account, reset.password) == ann.user
    assert connect(world, open_as(world, "tablet"), "ann") == ann.user


@pytest.mark.parametrize(("name", "problem"), [("Ann", "ann is taken"), (" ", "visible characters")])
def test_a_refused_account_name_changes_nobody(world: TestWorld, name: str, problem: str) -> None:
    ann = register(world, "ann")
    guest = open_as(world, "guest")
    with pytest.raises(ClusterError, match=problem):
        reset_password(operator(world), guest.user, account_name=name)
    assert ask(world, guest, "show")["name"] == ""
    assert enter(world, "phone", "ann") == ann.user


def test_a_guests_interrupted_reset_admits_nobody_and_can_be_repeated(world: TestWorld) -> None:
    guest = open_as(world, "guest")
    register_account(operator(world), guest.user, "mira")
    assert [enter(world, "phone", "mira", guess) for guess in ("", PASSWORD)] == ["wrong", "wrong"]
    reset = reset_password(operator(world), guest.user, account_name="mira")
    assert enter(world, "phone", "mira", reset.password) == guest.user


def test_a_reset_says_what_it_cannot_do(world: TestWorld) -> None:
    with pytest.raises(ClusterError, match="is registered as bob, which cannot change"):
        reset_password(operator(world), register(world, "bob").user, account_name="robert")


def test_operators_see_no_hash_or_salt_at_rest_or_in_transit(world: TestWorld) -> None:
    ann = register(world, "ann")
    with in_flight(world, ann, "change", b"generation", old=PASSWORD, new="battery staple"):
        (stored,) = world.all("account-name").values()
        kinds = {image.kind for group in world._cluster.groups for image in group.store.images()}
        shown = repr([list_objects(operator(world), kind, "", "", 1_000) for kind in kinds])
    with in_flight(
        world, open_as(world, "phone"), "enter", b"account.prove", name="ann", password="battery staple"
    ):
        assert stored_bytes(world).count(stored["proof"]) == 2
        shown += repr([list_objects(operator(world), kind, "", "", 1_000) for kind in kinds])
    assert "account-name" in shown and "argon2" not in shown and "cs.parcel" in shown
    assert repr(stored["proof"])[2:12] not in shown
