"""Erased users are removed from the history in a real PostgreSQL, and everything else stays readable."""

import re
from itertools import count
from random import Random

import psycopg
import pytest

from connserver import Context, Object, Plugin, Reply
from connserver.admin.history.change import fields_of
from connserver.parts import Accounts
from connserver.parts.accounts.mail import CODE_PATTERN, address_key
from connserver.protocol.ids import from_bigint, named_id
from connserver.storage import history_segments
from connserver.storage.connection import connect
from connserver.testing import FakeMailer
from partition.archive import purge
from partition.archive.former_states import is_erased
from partition.testing import TestWorld
from tests.support.accounts import PASSWORD, ask, open_as, register, stored_bytes
from tests.support.recorded import reading, recorded_world

pytestmark = pytest.mark.integration

ANN = "player-uzbnpnn5zrvqnmwihqxfvvmh"
OTHERS = [f"player-{letter * 24}" for letter in "abc"]


def game(wall_undo="reverse") -> Plugin:
    plugin = Plugin("game", "1.0")

    @plugin.kind("player")
    class Player(Object):
        gold: int = 0
        donor: str = ""

    @plugin.kind("wall", undo=wall_undo)
    class Wall(Object):
        posts: list[dict[str, str]] = []
        rules: str = "Be kind. " * 200  # so large that the history stores patches

    @plugin.internal(create=True)
    def pin(ctx: Context, me: Wall, user: str, text: str) -> None:
        me.posts = [*me.posts, {"user": user, "text": text}][-6:]

    @plugin.internal(create=True)
    def unpin(ctx: Context, me: Wall, user: str) -> None:
        me.posts = [post for post in me.posts if post["user"] != user]

    @plugin.method("wall.post")
    def post(ctx: Context, me: Player, wall: str, text: str, about: str = "") -> Reply:
        me.gold += 1
        return ctx.call(ctx.objects.named(Wall, wall), pin, user=about or me.named, text=text)

    @plugin.internal
    def receive(ctx: Context, me: Player, donor: str) -> None:
        me.gold, me.donor = me.gold + 1000, donor

    @plugin.method("game.give")
    def give(ctx: Context, me: Player, to: str) -> Reply:
        return ctx.call(ctx.objects.user(to), receive, donor=me.named)

    @plugin.method("game.erase")
    def erase(ctx: Context, me: Player) -> None:
        ctx.erase_user(me)

    @plugin.on_delete
    def clean(ctx: Context, user: str) -> None:
        ctx.call(ctx.objects.named(Wall, "square"), unpin, user=user)

    return plugin


def erase(world: TestWorld, name: str):
    """Erase a user up to the purge, and return the purge's input."""
    client, requests = world.login(name), []
    world._cluster.groups[client.group].session_services.erasures.purge = requests.append
    client.call("game.erase")
    world.advance(5)
    (users,) = requests
    return users


def states(dsn: str):
    """The state before each row of the history."""
    with psycopg.connect(dsn) as connection, reading(dsn) as history:
        oids = [from_bigint(oid) for (oid,) in connection.execute("SELECT DISTINCT oid FROM history")]
        return {(oid, change.position): change.before for oid in oids for change in history.changes(oid)}


def history_bytes(dsn: str) -> bytes:
    with psycopg.connect(dsn) as connection:
        rows = connection.execute("SELECT user_name, former, patch FROM history").fetchall()
    return b"".join(name.encode() + (former or patch or b"") for name, former, patch in rows)


class Interrupted(Exception):
    pass


@pytest.mark.parametrize(("name", "undo"), [(ANN, "skip"), (ANN, "reverse"), ("ann", "reverse")])
def test_a_purge_interrupted_at_every_step_rewrites_exactly_the_affected_states(
    postgres, monkeypatch, name, undo
):
    monkeypatch.setattr(purge, "BATCH_ROWS", 3)
    monkeypatch.setattr(purge, "SCAN_PAGES", 2)
    dice = Random(5)
    with recorded_world(postgres, [game(undo)]) as world:
        clients = {user: world.login(user) for user in (name, *OTHERS)}
        for number in range(90):
            if number in (1, 70):
                history_segments.create_segment(world._cluster.archive, number)
            user = dice.choices([name, *OTHERS], [1, 3, 3, 3])[0] if number != 88 else name
            text = "I live in Mill Lane" if user == name else f"post {number} " * 3
            clients[user].call("wall.post", wall="square", text=text)
        if name == ANN:  # others have written the name, and it was gone before the erasure
            for number in range(14):
                about = name if number == 6 else ""
                clients[OTHERS[0]].call("wall.post", wall="alley", text=f"gossip {number} " * 9, about=about)
        users = erase(world, name)
    before, kinds = states(postgres), purge.KindNames.of(world._cluster.plugins)
    assert b"Mill Lane" in history_bytes(postgres)

    with connect(postgres, "test", purge.BOUNDS) as connection:
        for steps in count():
            left = iter(range(steps * 3))

            def pause(left=left):
                if next(left, None) is None:
                    raise Interrupted

            try:
                purge.HistoryPurge(connection, users, kinds, pause).run()
                break
            except Interrupted:
                assert states(postgres).keys() == before.keys()

    assert steps > 3
    assert name.encode() not in history_bytes(postgres)
    assert b"Mill Lane" not in history_bytes(postgres)
    for row, state in states(postgres).items():
        had_user = before[row] is not None and name.encode() in before[row].data
        if not had_user:
            assert state == before[row], row
        elif undo == "skip" or state.kind == "player":
            assert is_erased(state), row
        else:
            others = [post for post in fields_of(before[row])["posts"] if post["user"] != name]
            assert [post for post in fields_of(state)["posts"] if post["text"] != "(erased)"] == others


def test_erasing_an_accomplice_or_a_common_word_destroys_no_evidence(postgres):
    with recorded_world(postgres, [game()]) as world:
        cheater = world.login(OTHERS[0])
        for name in (ANN, "text"):
            world.login(name).call("game.give", to=cheater.user)
            for _ in range(2):
                cheater.call("wall.post", wall="alley", text="hello")
        users = [*erase(world, ANN), *erase(world, "text")]
    before, kinds = states(postgres), purge.KindNames.of(world._cluster.plugins)
    with connect(postgres, "test", purge.BOUNDS) as connection:
        purge.HistoryPurge(connection, users, kinds).run()
        names = connection.execute("SELECT user_name FROM history WHERE called = 'game.receive'").fetchall()

    assert names == [("(erased)",)] * 2
    evidence = {named_id("user", cheater.user), named_id("wall", "alley")}
    assert all(state == before[row] for row, state in states(postgres).items() if row[0] in evidence)


def test_the_history_never_has_a_mailed_code_and_loses_an_erased_players_addresses(postgres):
    plugin, mail = game(), FakeMailer()
    Accounts(plugin, "account", mailer=mail)
    addresses = [f"{word}@example.com" for word in ("former", "current", "pending")]
    with recorded_world(postgres, [plugin]) as world:
        ann, guest, requests = register(world, "annika"), open_as(world, "guest"), []
        for email in addresses:
            ask(world, ann, "set_email", email=email, password=PASSWORD)
            if email != addresses[-1]:
                assert ask(world, ann, "confirm_email", token=mail.code(email))["status"] == 0
            ask(world, guest, "request_reset", email=email)
        stored = stored_bytes(world)
        world._cluster.groups[ann.group].session_services.erasures.purge = requests.append
        ann.call("game.erase")
        world.advance(5)
    stored += history_bytes(postgres)
    codes = re.findall(CODE_PATTERN, str(mail.sent))
    assert len(codes) == 5 and b"former@" in stored
    assert not any(code.replace("-", "").encode() in stored.replace(b"-", b"") for code in codes)
    with connect(postgres, "test", purge.BOUNDS) as connection:
        purge.HistoryPurge(connection, requests[0], purge.KindNames.of(world._cluster.plugins)).run()
    remaining = history_bytes(postgres) + stored_bytes(world)
    for private in ("example.com", "annika", *map(address_key, addresses)):
        assert private.encode() not in remaining
