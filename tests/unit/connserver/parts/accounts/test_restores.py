"""A restore leaves every account with the credentials that it had, whatever has changed them."""

from collections.abc import Callable

import pytest

from connserver.cluster.admin_api.objects import CallMethod
from connserver.parts.accounts.kinds import identity_id
from connserver.protocol.ids import format_oid, named_id
from connserver.protocol.names import RESET_PASSWORD
from connserver.testing import FakeMailer
from partition.serving.commands.operator_requests import operate
from partition.testing import TestWorld
from tests.support.accounts import PASSWORD, ask, can_open, enter, open_as, register
from tests.unit.connserver.parts.accounts.game import ISSUER, connect, new_game
from tests.unit.connserver.parts.accounts.mail_game import ANN, NEW, OTHER, Game

FIELDS = {
    "account-record": ("player", "name", "identities", "browsers", "generation", "password_was_reset"),
    "account-name": ("player", "proof", "scheme", "generation", "expires_at"),
    "account-identity": ("player",),
    "account-contact": ("player", "name", "email", "devices", "claimed_keys"),
    "account-mail-key": ("player", "name"),
}


def access(world: TestWorld) -> dict[str, list]:
    return {
        kind: sorted([each[field] for field in fields] for each in world.all(kind).values())
        for kind, fields in FIELDS.items()
    }


def reset(game: Game) -> str:
    cluster = game.world._cluster
    name = named_id("account-name", "annika")
    arguments = {"oid": format_oid(name), "method": f"game.account.{RESET_PASSWORD}", "fields": {}}
    result = operate(cluster.groups[cluster.group_of(name)], CallMethod.command.name, arguments, cluster.now)
    cluster.settle()
    return result["password"]


def pass_on_identity(game: Game) -> None:
    assert game.ask(game.ann, "disconnect", identity=identity_id(f"{ISSUER} first")) == "ok"
    connect(game.world, game.guest, "first")
    enter(game.world, "phone", "annika")  # the former owner's entry is now the later one


def pass_on_address(game: Game) -> None:
    game.ask(game.ann, "remove_email", password=PASSWORD)
    assert game.confirm(game.player("bernd", 2), ANN) == "ok"
    assert game.confirm(game.ann, OTHER) == "ok"


def pass_on_name(game: Game) -> None:
    game.ann.call("game.erase")
    assert game.ask(game.guest, "register", name="annika", password=NEW) == "ok"


CHANGES: dict[str, Callable[[Game], object]] = {
    "register": lambda game: register(game.world, "bernd"),
    "sign in": lambda game: enter(game.world, "phone", "annika"),
    "change": lambda game: game.ask(game.ann, "change", old=PASSWORD, new=NEW),
    "reset": reset,
    "use a reset": lambda game: enter(game.world, "phone", "annika", reset(game)),
    "reset by mail": lambda game: game.finish(game.request()),
    "link": lambda game: connect(game.world, game.ann, "second"),
    "new address": lambda game: game.confirm(game.ann, OTHER),
    "pass on an identity": pass_on_identity,
    "pass on an address": pass_on_address,
    "pass on a name": pass_on_name,
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_outlasts_restores(change: str) -> None:
    game = Game()
    connect(game.world, game.ann, "first")
    before = access(game.world)
    backup = game.world.backup()
    CHANGES[change](game)
    after = access(game.world)
    assert after != before
    for each in (backup, backup, game.world.backup()):
        game.world.restore(each)
        assert access(game.world) == after and not game.world.parked
    game.world.check()


def test_a_thief_regains_no_session_device_password_or_code() -> None:
    game = Game()
    world = game.world
    thief = open_as(world, "thief", enter(world, "thief", "annika"))
    code = game.request()
    backup = world.backup()
    assert game.ask(game.ann, "change", old=PASSWORD, new=NEW) == "ok"
    world.restore(backup)
    world._cluster.resume(thief)
    assert thief.resume_error["error"] == "session_expired"
    assert not can_open(world, "thief", game.ann.user)
    assert enter(world, "thief", "annika") == "wrong"
    game.guest = open_as(world, "thief")
    assert game.finish(code) != game.ann.user
    assert enter(world, "phone", "annika", NEW) == game.ann.user


def test_undoing_a_restore_that_lacked_a_password_change_lets_no_thief_in() -> None:
    game = Game()
    world = game.world
    enter(world, "thief", "annika")
    backup = world.backup()
    game.ask(game.ann, "change", old=PASSWORD, new=NEW)
    before_restore = world.backup()
    world.restore(backup, "all")
    world.advance(3)
    assert enter(world, "tablet", "annika") == game.ann.user
    world.restore(before_restore)
    assert not can_open(world, "thief", game.ann.user)
    assert enter(world, "tablet", "annika", NEW) == game.ann.user


def test_undoing_such_a_restore_remembers_which_device_has_used_an_identity() -> None:
    game = Game()
    world = game.world
    assert connect(world, game.ann, "first") == game.ann.user
    backup = world.backup()
    game.ask(game.ann, "change", old=PASSWORD, new=NEW)
    before_restore = world.backup()
    world.restore(backup, "all")
    world.advance(3)
    enter(world, "tablet", "annika")
    world.restore(before_restore)
    assert ask(world, open_as(world, "annika"), "change", old=NEW, new=PASSWORD)["unlinked"] == []
    assert world.all("account-identity")


def test_a_password_change_in_code_without_a_mailer_removes_a_thiefs_address_for_good() -> None:
    mail = FakeMailer()
    world = TestWorld([new_game()], fakes=[mail])
    register(world, "annika")
    without_mailer = world.backup()
    world.use([new_game(mailer=FakeMailer())])
    thief = open_as(world, "thief", enter(world, "thief", "annika"))
    ask(world, thief, "set_email", email=OTHER, password=PASSWORD)
    ask(world, thief, "confirm_email", token=mail.code(OTHER))
    assert [each["email"] for each in world.all("account-contact").values()] == [OTHER]
    before_restore = world.backup()
    world.restore(without_mailer)
    for row in world.parked:  # the address, which this code cannot store
        oid = int(row.call, 16)
        world._cluster.groups[world._cluster.group_of(oid)].abandon_call(oid, world._cluster.now)
    assert ask(world, open_as(world, "annika"), "change", old=PASSWORD, new=NEW)["status"] == 0
    world.restore(before_restore)
    assert [each["email"] for each in world.all("account-contact").values()] == [""]
