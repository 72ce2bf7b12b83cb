"""A game's own handlers ask about friends and blocks, record a room's chat, and have unique names."""

from functools import partial

import pytest

from connserver import Context, Member, Object, Plugin, Refused, RoomObject, method, shared
from connserver.parts import Blocks, Moderation, Presence, Profiles
from connserver.testing import TestWorld


def game(*, in_rooms=True, unique=True):
    plugin = Plugin("game", "1")
    friends = Presence(plugin, "friends", in_rooms=in_rooms)
    blocks = Blocks(plugin, "blocks", in_rooms=in_rooms)
    moderation = Moderation(plugin, "mod")
    Profiles(plugin, "profile", pictures=["fox"], unique=unique)

    def answers(ctx, user, other):
        return {
            "friends": friends.are_friends(ctx, user, other),
            "blocked": blocks.has_blocked(ctx, user, other),
        }

    @plugin.kind("player", user=True)
    class Player(Object):
        pass

    @plugin.method("ask.me")
    def ask_me(ctx: Context, me: Player, other: str):
        return answers(ctx, me, other)

    plugin.method("game.leave")(lambda ctx, me: ctx.erase_user(me))

    @plugin.method("ask.lists")
    def ask_lists(ctx: Context, me: Player, player: Player):
        return {"friends": friends.of(ctx, player), "blocked": blocks.of(ctx, player)}

    @plugin.kind("house")
    class House(Object):
        chairs: int = shared(0)

        def on_watch(self, ctx: Context) -> bool:
            return friends.are_friends(ctx, ctx.user, self.named)

        @method("house.furnish", create=True)
        def furnish(self, ctx: Context):
            self.chairs += 1

        @method("ask.caller")
        def ask_caller(self, ctx: Context, caller: Player, other: str):
            return answers(ctx, caller, other)

    @plugin.room("club")
    class Club(RoomObject):
        seen: dict[str, list[str]] = shared({})

        def on_join(self, ctx: Context, member: Member, rival: str = "") -> None:
            if rival and blocks.has_blocked(ctx, ctx.user, rival):
                raise Refused("rival")
            self.on_profile(ctx, member)

        def on_watch(self, ctx: Context, member: Member) -> bool:
            return friends.are_friends(ctx, member, "ann")

        def on_profile(self, ctx: Context, member: Member) -> None:
            self.seen[member.key] = sorted(ctx.room().member(member.user).profile)

        @method("ask.member")
        def ask_member(self, ctx: Context, member: Member, other: str):
            return answers(ctx, member, other)

        @method("club.say", guard="speech")
        def say(self, ctx: Context, member: Member, text: str):
            moderation.record_speech(ctx, member, text)

    @plugin.room("duel", members=(1, 2))
    class Duel(RoomObject):
        @method("duel.ask")
        def ask(self, ctx: Context, member: Member):
            return answers(ctx, member, "ann")

    return plugin


class Town:
    def __init__(self, **options):
        self.world = TestWorld([game(**options)], groups=3)
        self.ann = self.world.login("ann")
        self.bob = self.world.login(self.world.name_apart("user", "bob", self.ann, "house:ann"))
        self.world.login("eve")
        ok(self.ann.call("house.furnish", house="house:ann"))

    def befriend(self):
        ok(self.ann.call("friends.add", name=self.bob.user))
        ok(self.bob.call("friends.add", name="ann"))


def ok(reply):
    assert reply["status"] == 0, reply
    return reply


@pytest.fixture
def town():
    town = Town()
    yield town
    town.world.check()
    assert not town.world.parked and not town.world.discarded


@pytest.mark.parametrize(
    ("way", "fields"), [("me", {}), ("caller", {"house": "house:ann"}), ("member", {"room": "club"})]
)
def test_every_way_gives_the_current_answer(town, way, fields):
    def bob_says():
        reply = ok(town.bob.call(f"ask.{way}", other="ann", **fields))
        return reply["friends"], reply["blocked"]

    town.bob.join("club")
    ok(town.bob.call("friends.add", name="ann"))
    assert bob_says() == (False, False)
    ok(town.ann.call("friends.add", name=town.bob.user))
    assert bob_says() == (True, False)
    town.world.restart(1)
    assert bob_says() == (True, False)
    ok(town.bob.call("blocks.add", name="ann"))
    assert bob_says() == (False, True)
    ok(town.bob.call("blocks.remove", name="ann"))
    assert bob_says() == (False, False)
    assert town.bob.shared("club")["seen"] == {town.bob.user: ["name", "picture"]}


def test_the_lists_of_a_borrowed_user(town):
    town.befriend()
    ok(town.bob.call("blocks.add", name="eve"))
    reply = town.ann.call("ask.lists", player=town.bob)
    assert (reply["friends"], reply["blocked"]) == (["ann"], ["eve"])


def test_the_hooks_of_a_join_ask_about_the_newcomer(town):
    town.ann.join("club")
    ok(town.bob.call("blocks.add", name="eve"))
    assert town.bob.call("room.join", room="club", rival="eve")["code"] == "rival"
    assert town.bob.call("room.join", room="club", watch=True)["code"] == "not_allowed"
    town.befriend()
    ok(town.bob.call("room.join", room="club", watch=True))


@pytest.mark.parametrize(
    ("who", "ending"), [("ann", "friends.remove"), ("ann", "blocks.add"), ("bob", "friends.remove")]
)
def test_a_former_friend_stops_watching_whatever_crashes(town, who, ending):
    town.befriend()
    house = town.bob.watch("house:ann")
    actor, other = (town.ann, town.bob) if who == "ann" else (town.bob, town.ann)
    for step in town.world.steps_of(lambda: actor.call(ending, name=other.user)):
        town.world.advance(0.1)
        town.bob.events()
        ok(town.ann.call("house.furnish", house="house:ann"))
        town.world.advance(0.1)
        assert not town.bob.events(), step
        assert town.bob.call("room.join", room=house)["code"] == "not_allowed", step


@pytest.mark.parametrize("seed", range(12))
def test_a_block_that_races_with_a_watch_ends_it(seed):
    world = TestWorld([game()], groups=3, seed=seed, delay_s=0.2)
    ann = world.login("ann")
    bob = world.login(world.name_apart("user", "bob", ann, "house:ann"))
    ok(ann.call("house.furnish", house="house:ann"))
    ok(ann.call("friends.add", name=bob.user))
    ok(bob.call("friends.add", name="ann"))
    house = bob.watch("house:ann")
    ok(bob.call("room.leave", room=house))
    world.together(lambda: ann.call("blocks.add", name=bob.user), lambda: bob.call("room.join", room=house))
    bob.events()
    ok(ann.call("house.furnish", house="house:ann"))
    world.advance(1)
    assert not bob.events()


@pytest.mark.parametrize("seed", range(12))
def test_a_block_that_races_with_a_search_reaches_the_match(seed):
    world = TestWorld([game()], groups=3, seed=seed, delay_s=0.2)
    ann, bob = world.login("ann"), world.login("bob")
    join = partial(bob.call, "room.join", room="duel")
    joined, _ = world.together(join, partial(bob.call, "blocks.add", name=ann.user))
    assert ok(bob.call("duel.ask", room=joined["room"]))["blocked"]


def test_without_the_option_a_room_fails_with_advice():
    town = Town(in_rooms=False)
    town.bob.join("club")
    assert town.bob.call("ask.member", room="club", other="ann")["error"] == "plugin_error"
    assert "in_rooms=True" in town.world.incidents.popitem()[1]


@pytest.mark.parametrize("restarts", [False, True])
def test_rooms_learn_what_has_changed_during_a_rollback(town, restarts):
    town.befriend()
    town.bob.join("club")
    town.world.use([game(in_rooms=False)])
    ok(town.bob.call("blocks.add", name="ann"))
    town.world.use([game()])
    for group in range(3 * restarts):
        town.world.restart(group)
    town.world.advance(0.1)
    reply = ok(town.bob.call("ask.member", room="club", other="ann"))
    assert (reply["friends"], reply["blocked"]) == (False, True)


def test_a_rooms_chat_is_evidence_that_cannot_be_flushed(town):
    town.bob.join("club")
    ok(town.bob.call("club.say", room="club", text="you smell"))
    codes = [town.bob.call("club.say", room="club", text=f"{n}" * 2000).get("code") for n in range(6)]
    assert codes == [None] * 5 + ["too_fast"]
    ok(town.ann.call("mod.report", name=town.bob.user))
    (case,) = town.world.login("mod", roles=["moderator"]).call("mod.reports")["reports"]
    assert case["said"][0] == "you smell" and len(case["said"]) == 6
    town.world.advance(181)
    ok(town.bob.call("club.say", room="club", text="sorry"))


def rename(client, name, **fields):
    reply = client.call("profile.set", name=name, **fields)
    return reply.get("code") or reply["name"]


def claims(world):
    return sorted(claim["player"] for claim in world.all("profile-claim").values())


def test_a_name_has_one_owner_until_it_is_changed_or_deleted(town):
    ann, bob, world = town.ann, town.bob, town.world
    assert rename(ann, "Night Owl") == "Night Owl"
    assert rename(bob, "night  OWL", picture="fox") == "taken"
    assert bob.call("profile.get")["picture"] == ""
    world.advance(1)
    assert rename(ann, "NIGHT OWL") == "NIGHT OWL"
    world.advance(1)
    for step in world.steps_of(lambda: rename(ann, "Lark")):
        assert claims(world) == ["ann"], step
    assert rename(bob, "Night Owl") == "Night Owl"
    world.advance(1)
    assert rename(bob, "") == bob.user
    ok(ann.call("game.leave"))
    world.advance(5)
    assert claims(world) == []


@pytest.mark.parametrize("seed", range(12))
def test_overlapping_renames_leave_one_claim_for_each_name(seed):
    world = TestWorld([game()], groups=3, seed=seed, delay_s=1.0)
    tabs = [world.login(user) for user in ("ann", "ann", "bob", "bob")]
    for names in (["Owl", "Lark", "Owl", "Wren"], ["Wren", "Owl", "Lark", "Owl"]):
        world.together(
            *(
                lambda tab=tab, name=name: tab.call("profile.set", name=name)
                for tab, name in zip(tabs, names, strict=True)
            )
        )
        world.advance(2)
        cards = {
            card["name"].lower(): card["player"]
            for card in world.all("profile-card").values()
            if card["name"]
        }
        owners = [player for player in claims(world) if player]
        assert sorted(cards.values()) == owners
        assert all(world.fields(f"profile-claim:{name}")["player"] == cards[name] for name in cards)
    world.check()


def test_a_name_that_was_changed_during_a_rollback_moves_its_claim(town):
    assert rename(town.ann, "Owl") == "Owl"
    with pytest.warns(UserWarning, match="no longer declared"):
        town.world.use([game(unique=False)], allow_harm=True)
    town.world.advance(1)
    assert rename(town.ann, "Lark") == "Lark"
    town.world.use([game()])
    town.world.login("ann")
    assert rename(town.bob, "lark") == "taken"
    town.world.advance(1)
    assert rename(town.bob, "Owl") == "Owl"


def test_an_earlier_name_is_reserved_at_the_next_login():
    town = Town(unique=False)
    assert rename(town.ann, "Owl") == rename(town.bob, "Owl") == "Owl"
    town.world.use([game()])
    for user in ("ann", town.bob.user):
        assert town.world.login(user).call("profile.get")["name"] == "Owl"
    assert rename(town.world.login("eve"), "owl") == "taken"
    assert claims(town.world) == ["ann"]
    town.world.check()
