"""By default, a kind never gives the name of a deleted object to another."""

import pytest

from connserver import Context, Object, Plugin, Ref, Refused, RoomObject, method, name_key
from connserver.admin.objects import delete_object
from connserver.errors import PluginLoadError
from partition.testing import Client, TestWorld
from tests.support.operator import operator
from tests.support.retired_names import guild_game


def found(player: Client, title: str) -> str:
    reply = player.call("guild.found", title=title)
    return str(reply.get("code") or reply.get("error") or "ok")


@pytest.mark.parametrize("deleter", ["guild.disband", "guild.raze", "operator"])
def test_a_deleted_name_is_refused(deleter: str) -> None:
    world = TestWorld([guild_game()])
    ann = world.login("ann")
    for name in ("owls", "foxes", "eels", "bats"):  # in her group and in others
        assert found(ann, name) == "ok"
        if deleter == "operator":
            delete_object(operator(world), f"guild:{name}")
        else:
            ann.call(deleter, guild=f"guild:{name}")
        world.restart(1)
        assert found(ann, name) == "name_retired"
        assert ann.call("guild.disband", guild=f"guild:{name}")["error"] == "not_found"


def test_a_name_stays_retired_after_a_rename_but_not_without_the_option() -> None:
    world = TestWorld([guild_game()])
    ann = world.login("ann")
    found(ann, "owls")
    ann.call("guild.disband", guild="guild:owls")
    world.use([guild_game("clan")])
    assert found(ann, "owls") == "name_retired"
    world.use([guild_game("clan", reuse_names=True)])
    assert found(ann, "owls") == "ok"


@pytest.mark.parametrize(("reuse_names", "fails"), [(True, False), (False, True)])
def test_other_kinds_and_failed_deletions_store_nothing(reuse_names: bool, fails: bool) -> None:
    world = TestWorld([guild_game(reuse_names=reuse_names)])
    ann = world.login("ann")
    found(ann, "owls")
    ann.call("guild.disband", guild="guild:owls", fails=fails)
    assert not any(group.store.count("cs.retired") for group in world._cluster.groups)


@pytest.mark.parametrize(
    ("shape", "second_claim"),
    [("claim", "ok"), ("has data", "name_retired"), ("has members", "name_retired")],
)
def test_only_a_claim_reuses_its_name(shape: str, second_claim: str) -> None:
    plugin = Plugin("game", "1")

    @plugin.kind("nick")
    class Nick(Object):
        owner: Ref[Object] | None = None
        if shape == "has data":
            bank: int = 0

        @method("guild.found", create=True, target=lambda ctx, me, title: title)
        def claim(self, ctx: Context) -> None:
            self.owner = ctx.user

        @method("nick.release", target="nick")
        def release(self, ctx: Context) -> None:
            ctx.objects.delete(self)

    @plugin.kind("player", user=True)
    class Player(Object):
        if shape == "has members":
            joined: list[Ref[Nick]] = []

    ann = TestWorld([plugin]).login("ann")
    assert found(ann, "ace") == "ok"
    assert ann.call("nick.release", nick="nick:ace")["status"] == 0
    assert found(ann, "ace") == second_claim


def test_users_and_rooms_reuse_their_names() -> None:
    plugin = Plugin("game", "1")

    @plugin.kind("player", user=True)
    class Player(Object):
        gold: int = 0

    @plugin.room("table", kept_s=0)
    class Table(RoomObject):
        pot: int = 0

    world = TestWorld([plugin])
    for _ in range(2):
        ann = world.login("ann")
        ann.join("table")
        ann.call("logout")
        world.advance(1)
        assert not world.all("table")
        delete_object(operator(world), "user:ann")
    assert not any(group.store.count("cs.retired") for group in world._cluster.groups)


def test_the_names_of_users_cannot_be_retired() -> None:
    plugin = Plugin("game", "1")

    @plugin.kind("player", reuse_names=False)
    class Player(Object): ...

    @plugin.method("game.look")
    def look(ctx: Context, me: Player) -> None: ...

    with pytest.raises(PluginLoadError, match="remove `reuse_names=False`"):
        TestWorld([plugin])


@pytest.mark.parametrize(
    "title",
    [
        "CAFÉ Owls ",
        "Cafe\u0301  Owls",
        "Café\u3000Owls",
        "Cafe\ufe0f\u0301 \u200b Owls\u3164",
        "\uff23afé Owls",
    ],
)
def test_variants_of_a_title_have_one_key(title: str) -> None:
    assert name_key(title) == "café owls"


@pytest.mark.parametrize("title", ["", " ", "\u2800\u200d", "x" * 100_000], ids=len)
def test_a_blank_or_huge_title_is_refused(title: str) -> None:
    with pytest.raises(Refused):
        name_key(title)


@pytest.mark.parametrize("title", ["Night \u041ewls", "Night \u039fwls", "Night \u041e\u200bwls"])
def test_a_word_with_a_lookalike_from_another_script_is_refused(title: str) -> None:
    with pytest.raises(Refused, match="one alphabet"):
        name_key(title)


@pytest.mark.parametrize("title", ["Team Волки", "PvP-клан", "夜のOwls", "k\u0131z", "İzmir", "Ann_1-x"])
def test_a_key_is_its_own_key_in_any_case(title: str) -> None:
    assert name_key(title) == name_key(title.upper()) == name_key(name_key(title))


def test_a_character_that_a_later_python_may_know_is_refused() -> None:
    with pytest.raises(Refused, match=r"U\+50000"):
        name_key("Owls \U00050000")
