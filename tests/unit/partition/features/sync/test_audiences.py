"""Audiences of entries and events. `test_audience_leaks` plays random games with them."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import dataclass
from enum import Enum, StrEnum
from typing import Any, Literal

import pytest

from connserver import Context, Member, Object, Plugin, RoomObject, method, shared
from connserver.cluster.feature_levels import OLDEST, FeatureLevel
from connserver.devtools.game_types.description import _Reader
from connserver.errors import PluginLoadError
from connserver.testing import TestWorld
from partition.features.sync import outdated_states
from partition.loading.assembly import assemble
from partition.versions.dry_load import needed_features

REVEALED = "cards becomes visible to more clients"


@dataclass
class Card:
    rank: int
    audience: str = ""


@dataclass
class Tile:
    """Unlike a `Card`, it can also be public."""

    rank: int
    viewers: str = ""


@dataclass
class Mark:
    audience: str


class Side(StrEnum):
    RED = "#red"
    BLUE = "#blue"


class Suit(Enum):
    HEARTS = "#hearts"


def room_with(annotation: Any, default: Any = None, *, version: str = "1", **options: Any) -> Plugin:
    plugin = Plugin("game", version)
    body = {"__annotations__": {"cards": annotation}, "cards": shared(default or {}, **options)}
    plugin.room("table")(type("Table", (RoomObject,), {"__module__": __name__, **body}))
    return plugin


def table(*names: str, **options: Any):
    """Return a world, a function that runs code in its room, and the members."""
    plugin = Plugin("game", "1")
    scripts = []

    @plugin.room("table", **options)
    class Table(RoomObject):
        sides: dict[str, str] = shared({}, teams=True)
        cards: dict[str, Card] = shared({}, seen_by="audience")
        units: dict[str, Card] = shared({}, fast=True, seen_by="audience")
        roles: dict[str, Card] = shared({}, owner=True, seen_by="audience")
        marks: dict[str, Mark] = shared({}, seen_by="audience")
        hands: dict[str, int] = shared({}, owner=True)

        def on_watch(self, ctx: Context, member: Member) -> None:
            """Anybody may watch."""

        @method("table.run")
        def run(self, ctx: Context, member: Member) -> None:
            scripts.pop()(self, ctx)

        @method("table.say", guard="speech")
        def say(self, ctx: Context, member: Member) -> None:
            ctx.room().send(text="hello")

        @method("table.whisper", guard="speech")
        def whisper(self, ctx: Context, member: Member) -> None:
            ctx.room().send_to("bob", text="psst")

    @plugin.method("outside.whisper")
    def whisper(ctx: Context, me: Object) -> None:
        ctx.room("table").send_to("ann", text="psst")

    @plugin.method("me.erase")
    def erase(ctx: Context, me: Object) -> None:
        ctx.erase_user(me)

    @plugin.method("bot.add")
    def add_bot(ctx: Context, me: Object, name: str) -> None:
        ctx.bot(name).join("table", hears=hear)

    @plugin.internal
    def hear(ctx: Context, me: Object, room: str, sender: str, seq: int, fields: dict[str, Any]) -> None:
        ctx.log.info(f"{me.named} hears {fields['text']}")

    world = TestWorld([plugin])
    clients = [world.login(name) for name in names]
    for client in clients:
        client.join("table")

    def run(script):
        scripts.append(script)
        reply = clients[0].call("table.run", room="table")
        world.advance(0.11)
        return reply

    return world, run, *clients


def lines(client):
    return [event["text"] for event in client.events() if event["msg"] == "room.message"]


@pytest.mark.parametrize("name", ["cards", "units"])
def test_a_viewer_does_not_notice_that_others_see_its_entry(name):
    _, run, ann, bob = table("ann", "bob")
    run(lambda room, ctx: getattr(room, name).update(c=Card(1, "bob")))
    bob.events()
    run(lambda room, ctx: setattr(getattr(room, name)["c"], "audience", "ann bob"))
    assert ann.shared("table")[name] == {"c": {"rank": 1}}
    assert bob.events() == []


def test_a_new_teammate_does_not_learn_what_the_team_saw_before():
    _, run, _, bob = table("ann", "bob")
    run(lambda room, ctx: (room.sides.update(ann="#red"), room.units.update(spy=Card(1, "#red"))))
    run(lambda room, ctx: (room.units.clear(), room.sides.update(bob="#red")))
    assert "spy" not in str(bob.events())


def test_owners_do_not_get_each_others_changes_although_their_entries_name_the_same_audience():
    _, run, ann, bob = table("ann", "bob")
    run(lambda room, ctx: room.roles.update(ann=Card(1), bob=Card(2)))
    run(lambda room, ctx: room.roles.update(ann=Card(3), bob=Card(4)))
    assert [each.shared("table")["roles"] for each in (ann, bob)] == [
        {"ann": {"rank": 3}},
        {"bob": {"rank": 4}},
    ]


def test_an_entry_that_has_only_its_audience_can_move():
    _, run, ann = table("ann")
    run(lambda room, ctx: room.marks.update(a=Mark("ann"), b=Mark("ann")))
    run(lambda room, ctx: room.marks.update(a=room.marks.pop("a")))
    assert list(ann.shared("table")["marks"].items()) == [("b", {}), ("a", {})]


def test_teams_can_change_while_nobody_is_connected():
    world, run, ann = table("ann")
    run(lambda room, ctx: (room.sides.update(ann="#red"), room.cards.update(c=Card(1, "#red"))))
    world.drop(ann)
    world.put("table", sides={})
    world.resume(ann)
    run(lambda room, ctx: room.cards.update(c=Card(2, "#red")))
    assert ann.shared("table")["cards"] == {}


@pytest.mark.filterwarnings("ignore:room table. an entry")
def test_teams_are_current_while_a_room_waits_for_its_full_state_after_an_update(monkeypatch):
    def version(has_teams):
        plugin = Plugin("game", str(has_teams))

        @plugin.room("table")
        class Table(RoomObject):
            sides: dict[str, str] = shared({"ann": "#red"}, teams=has_teams)
            plans: dict[str, int] = shared({}, fast=True, owner=True)

        return plugin

    world = TestWorld([version(False)])
    ann = world.login("ann")
    ann.join("table")
    world.put("table", plans={"#red": 1})
    world.advance(0.11)
    monkeypatch.setattr(outdated_states, "REFRESHED_PER_TICK", 0)
    world.use([version(True)])
    world.advance(0.11)
    assert ann.shared("table")["plans"] == {"#red": 1}
    world.put("table", sides={})
    world.put("table", plans={"#red": 2})
    world.advance(0.11)
    assert ann.shared("table")["plans"] == {}


def test_a_former_member_watches_like_any_spectator():
    _, run, _, bob = table("ann", "bob")
    run(lambda room, ctx: (room.sides.update(bob="#red"), room.cards.update(c=Card(1, "#red"))))
    run(lambda room, ctx: room.hands.update(bob=5))
    bob.call("room.leave", room="table")
    bob.join("table", watch=True)
    assert bob.shared("table")["hands"] == bob.shared("table")["cards"] == {}
    bob.join("table")
    assert bob.shared("table")["hands"] == {"bob": 5} and list(bob.shared("table")["cards"]) == ["c"]


def test_taking_a_seat_ends_the_watching_in_another_tab():
    world, run, _ = table("ann")
    tab = world.login("bob")
    tab.join("table", watch=True)
    world.login("bob").join("table")
    run(lambda room, ctx: room.cards.update(c=Card(1, "#spectators")))
    assert tab.events()[-1] == {"msg": "room.left", "room": "table", "reason": "removed"}
    world.check()


def test_audiences_work_in_a_room_that_hides_names():
    _, run, ann, bob = table("ann", "bob", names=False)

    def deal(room, ctx):
        key = ctx.room().member(ctx.objects.user("bob")).key
        room.cards["c"] = Card(1, key)
        ctx.room().send_to(key, text="yours")

    run(deal)
    assert (ann.shared("table")["cards"], lines(ann)) == ({}, [])
    assert (list(bob.shared("table")["cards"]), lines(bob)) == (["c"], ["yours"])


@pytest.mark.parametrize("fast", [False, True])
def test_an_update_that_adds_an_audience_hides_the_existing_entries(fast):
    cards = {"deck": Tile(1), "hand": Tile(2, "ann")}
    world = TestWorld([room_with(dict[str, Tile], cards, fast=fast)])
    ann = world.login("ann")
    ann.join("table")
    assert len(ann.shared("table")["cards"]) == 2
    hidden = room_with(dict[str, Tile], cards, version="2", fast=fast, seen_by="viewers")
    world.use([hidden], allow_harm=True)
    world.advance(0.11)
    assert ann.shared("table")["cards"] == {"hand": {"rank": 2}}


@pytest.mark.parametrize("rollback", [False, True])
@pytest.mark.parametrize("option", [{"seen_by": "viewers"}, {"owner": True}, {"roles": ["judge"]}])
def test_an_update_that_would_reveal_a_field_needs_consent(option, rollback):
    public = room_with(dict[str, Tile], {"deck": Tile(1)})
    world = TestWorld([public])
    world.use([room_with(dict[str, Tile], {"deck": Tile(1)}, version="2", **option)])
    ann = world.login("ann")
    ann.join("table")
    with pytest.raises(PluginLoadError, match=REVEALED):
        world.use([public], rollback=rollback)
    assert not ann.shared("table").get("cards")
    world.use([public], rollback=rollback, allow_harm=True)
    assert list(ann.shared("table")["cards"]) == ["deck"]


OWNER, SEEN_BY = {"owner": True}, {"seen_by": "audience"}


@pytest.mark.parametrize(("before", "after"), [(OWNER, SEEN_BY), (SEEN_BY, OWNER)])
def test_an_update_that_hides_a_field_otherwise_needs_consent(before, after):
    world = TestWorld([room_with(dict[str, Card], **before)])
    with pytest.raises(PluginLoadError, match=REVEALED):
        world.use([room_with(dict[str, Card], version="2", **after)])


@pytest.mark.parametrize("after", [OWNER, SEEN_BY])
def test_an_update_may_narrow_a_field(after):
    world = TestWorld([room_with(dict[str, Card], **OWNER, **SEEN_BY)])
    world.use([room_with(dict[str, Card], version="2", **after)])
    world.check()


@pytest.mark.filterwarnings("ignore:Released clients may misread")
@pytest.mark.parametrize("is_public", [False, True])
def test_a_renamed_field_must_stay_hidden(is_public):
    world = TestWorld([room_with(dict[str, Tile], owner=True)])
    renamed = Plugin("game", "2")

    @renamed.room("table", schema=2)
    class Table(RoomObject):
        hands: dict[str, Tile] = shared({}, owner=not is_public)

    renamed.migrate(Table, to=2, renamed={"cards": "hands"})
    with pytest.raises(PluginLoadError, match=REVEALED) if is_public else nullcontext():
        world.use([renamed])


def test_an_event_names_its_sender_only_if_that_player_speaks():
    _, run, ann, bob = table("ann", "bob")

    def announce(room, ctx):
        ctx.room().send(text="dawn")
        ctx.room().send_to("bob", text="you were robbed")

    run(announce)
    ann.call("table.say", room="table")
    ann.call("table.whisper", room="table")
    senders = [event["from"] for event in bob.events() if event["msg"] == "room.message"]
    assert senders == ["", "", "ann", "ann"]


@pytest.mark.parametrize(("is_secret", "announcer"), [(True, ""), (False, "ann")])
def test_a_field_with_owner_is_enough_to_hide_who_has_caused_an_event(is_secret, announcer):
    plugin = Plugin("game", "1")

    @plugin.room("village")
    class Village(RoomObject):
        roles: dict[str, str] = shared({}, owner=is_secret)

        @method("village.kill")
        def kill(self, ctx: Context, member: Member) -> None:
            ctx.room().send(text="dawn")

        @method("village.say", guard="speech")
        def say(self, ctx: Context, member: Member) -> None:
            ctx.room().send(text="hello")

    world = TestWorld([plugin])
    ann, bob = world.login("ann"), world.login("bob")
    for player in (ann, bob):
        player.join("village")
    ann.call("village.kill", room="village")
    ann.call("village.say", room="village")
    assert [event["from"] for event in bob.events() if event["msg"] == "room.message"] == [announcer, "ann"]


def test_generated_types_lack_the_audience():
    game = _Reader(assemble([room_with(dict[str, Card], seen_by="audience")])).read()
    assert [member.name for member in game.records["Card"]] == ["rank"]


# --- events ---


@pytest.mark.parametrize("audience", ["#wolves", "#dead", "ann", ["ann", "#wolves"]])
@pytest.mark.parametrize("field", ["to", "team", "exclude", "audience", "seen_by"])
def test_send_fails_if_it_is_given_recipients(field, audience):
    world, run, _, bob = table("ann", "bob")
    run(lambda room, ctx: room.sides.update(ann="#wolves"))
    run(lambda room, ctx: ctx.room().send(text="psst", **{field: audience}))
    run(lambda room, ctx: ctx.room().send(text="goal", scorer="#wolves"))
    assert lines(bob) == ["goal"]
    assert "with send_to(" in "".join(world.incidents.values())


def test_an_event_goes_to_the_team_as_it_is_at_the_call():
    _, run, ann, bob = table("ann", "bob")
    run(lambda room, ctx: room.sides.update(ann="#wolves"))

    def convert(room, ctx):
        ctx.room().send_to("#wolves", text="take bob", to="a field like any other")
        room.sides = {"bob": "#wolves"}
        ctx.room().send_to(["#wolves"], text="welcome")
        ctx.room().send_to("", text="to nobody")
        ctx.room().send(text="morning")

    run(convert)
    assert (lines(ann), lines(bob)) == (["take bob", "morning"], ["welcome", "morning"])
    assert ann.rooms == bob.rooms == {"table": 4}


def test_history_and_the_end_of_a_membership_replay_only_a_viewers_own_events():
    world, run, _, bob = table("ann", "bob")
    fan = world.login("fan")
    fan.join("table", watch=True)
    world.drop(bob)
    world.drop(fan)
    run(lambda room, ctx: room.sides.update(bob="#blue", fan="#red"))
    run(lambda room, ctx: [ctx.room().send_to(team, text=team) for team in ("#red", "#blue", "#spectators")])
    run(lambda room, ctx: [ctx.room().leave(ctx.objects.user(name)) for name in ("bob", "fan")])
    world.restart(1)
    world.resume(bob)
    world.resume(fan)
    run(lambda room, ctx: room.sides.update(late="#red"))
    late = world.login("late")
    late.join("table", history=10)
    assert (lines(bob), lines(fan), lines(late)) == (["#blue"], ["#spectators"], [])


def test_only_the_bots_in_the_audience_hear_an_event():
    world, run, ann = table("ann")
    for name in ("wolf", "sheep"):
        ann.call("bot.add", name=name)
    run(lambda room, ctx: ctx.room().send_to("wolf", text="tonight"))
    assert [text for _, text, _ in world.logged] == ["wolf hears tonight"]


def test_erasing_the_sender_does_not_reveal_that_an_event_existed():
    world, _, ann, _ = table("ann", "bob")
    ann.call("table.whisper", room="table")
    assert ann.call("me.erase")["status"] == 0
    world.advance(5)
    again = world.login("bob")
    again.join("table", history=10)
    assert [event for event in again.events() if event["msg"] != "room.shared"] == []


def test_send_to_fails_in_other_handlers_and_for_other_values():
    world, run, ann = table("ann")
    ann.call("outside.whisper")
    run(lambda room, ctx: ctx.room().send_to(ctx.room().members(), text="psst"))
    run(lambda room, ctx: ctx.room().send_to(None, text="psst"))
    outside, members, none = world.incidents.values()
    assert "only in the room's own methods" in outside
    assert "such as member.key" in members and "such as member.key" in none
    assert lines(ann) == []


# --- upgrades ---


def test_no_event_with_an_audience_exists_while_the_previous_release_may_run():
    world, run, ann, bob = table("ann", "bob")
    world._cluster.set_level(OLDEST)
    run(lambda room, ctx: ctx.room().send_to("ann", text="psst"))
    assert "upgrade --finish" in "".join(world.incidents.values())
    assert lines(ann) == lines(bob) == []


def test_audiences_and_teams_wait_for_the_end_of_an_upgrade():
    for plugin in (room_with(dict[str, Card], seen_by="audience"), room_with(dict[str, str], teams=True)):
        assert needed_features(assemble([plugin]))["game"][0] == FeatureLevel.SAFE_RULES
    assert not needed_features(assemble([room_with(dict[str, Card], owner=True)]))


# --- mistakes ---


@pytest.mark.parametrize(
    ("sides", "advice"),
    [({"ann": "wolves"}, "such as '#red', unlike 'wolves'"), ({"#red": "#blue"}, "its keys are member keys")],
)
def test_a_wrong_team_fails_the_handler_or_the_load(sides, advice):
    world, run, _ = table("ann")
    assert run(lambda room, ctx: room.sides.update(sides))["status"] != 0
    assert advice in "".join(world.incidents.values())
    with pytest.raises(PluginLoadError, match=advice):
        TestWorld([room_with(dict[str, str], sides, teams=True)])


@pytest.mark.parametrize(
    ("mistake", "advice"),
    [
        (lambda room, ctx: room.cards.update(c=Card(1, "#wolves wolves")), "'wolves', .*write '#wolves'"),
        (lambda room, ctx: room.units.update(c=Card(1, "#wolfs")), r"'#wolfs', .*\(teams: #wolves\)"),
        (lambda room, ctx: room.cards.update(c=Card(1, "#all,#wolves")), "without commas"),
        (lambda room, ctx: room.hands.update({"#wolfs": 1}), "`hands` is for '#wolfs'"),
        (lambda room, ctx: room.hands.update(ann=1, absent=2), "`member.key` instead of `member.name`"),
        (lambda room, ctx: room.sides.update(ann="#wolves"), "`member.key` instead of `member.name`"),
        (lambda room, ctx: ctx.room().send_to("bob"), "an event is for 'bob'"),
    ],
)
def test_an_audience_that_names_nobody_is_reported_once(mistake, advice):
    _, run, _ = table("ann", names=False)
    run(lambda room, ctx: room.sides.update({ctx.room().members()[0].key: "#wolves"}))
    with pytest.warns(UserWarning, match=advice) as caught:
        run(mistake)
        run(mistake)
    assert len(caught) == 1


def test_entries_that_a_room_begins_with_are_checked_too():
    world = TestWorld([room_with(dict[str, Card], {"c": Card(1, "#red")}, seen_by="audience")])
    with pytest.warns(UserWarning, match="an entry of `cards` is for '#red', .*teams=True"):
        world.login("ann").join("table")


@pytest.mark.parametrize("team", [Side, Literal["#red", "#blue"], set[Side] | None])
def test_a_team_in_the_annotation_may_be_empty(team):
    plugin = Plugin("game", "1")
    annotations = {"sides": dict[str, team], "flags": dict[str, Card]}
    fields = {"sides": shared({}, teams=True), "flags": shared({"f": Card(1, "#blue")}, seen_by="audience")}
    plugin.room("field")(type("Field", (RoomObject,), {"__annotations__": annotations, **fields}))
    ann = TestWorld([plugin]).login("ann")
    assert ann.shared(ann.join("field"))["flags"] == {}


@pytest.mark.parametrize(
    ("annotation", "options"),
    [
        (dict[str, Card], {"seen_by": "audiences"}),
        (dict[str, Card], {"seen_by": "rank"}),
        (dict[str, Card], {"seen_by": True}),
        (dict[str, Card], {"seen_by": None}),
        (dict[str, Card], {"seen_by": ["audience"]}),
        (dict[str, Card | None], {"seen_by": "audience"}),
        (dict[str, Any], {"seen_by": "audience"}),
        (dict[str, Card], {"seen_by": "audience", "fast": True, "at": ("rank", "rank")}),
        (dict[str, int], {"teams": True}),
        (dict[str, Suit], {"teams": True}),
        (dict[str, str], {"teams": True, "fast": True}),
    ],
)
def test_wrong_declarations_are_refused(annotation, options):
    with pytest.raises(PluginLoadError, match=r"`seen_by`|`teams`"):
        TestWorld([room_with(annotation, **options)])
