"""The games that `test_hostile_input.py` attacks, each in a state in which its methods have work to do."""

from __future__ import annotations

import hmac
import zlib
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from connserver import Context, Member, Object, Plugin, parts, shared
from connserver.auth.player_keys import player_of
from connserver.devtools.scaffold import GAMES, Game, scaffold, scaffold_plugin
from connserver.testing import FakeMailer, FakeSignIn, FakeStore
from partition.testing import Client, TestWorld
from tests.support.identity_provider import IdentityProvider

SAMPLES: Final = Path(__file__).parents[2] / "plugins"
SECRET: Final = "sesame"
PASSWORD: Final = "seven lemons on a roof"
RUDE: Final = ["blockhead", "*bilge*"]
ISSUER, AUDIENCE = "https://id.example", "game"

PLAUSIBLE: Final[dict[str, list[Any]]] = {
    "text": ["hello"],
    "integer": [1],
    "number": [1.0],
    "boolean": [True],
    "anything": [1],
    "list of text": [[]],
    "name": ["Newcomer"],
    "password": [PASSWORD],
    "old": [PASSWORD],
    "new": [PASSWORD + "!"],
    "line": ["1"],
    "picture": ["sun"],
    "mode": ["calm"],
    "room": ["hall"],
}
"""Arguments with which calls can succeed, by parameter name or, failing that, by type."""


class Stage:
    """A world with three players: a guest, a user with all roles, and a bystander whom they can name.

    `plausible`: PLAUSIBLE, and what the preparation of the game has added. `requests`: a valid JSON body for
    each HTTP route. `undeclared`: fields that a method needs although its signature does not show them.
    """

    def __init__(self, plugin: Path | Plugin) -> None:
        self.mail = FakeMailer()
        self.world = TestWorld([plugin], secrets={"PAY_SECRET": SECRET}, fakes=[self.mail], open_rooms=True)
        self.cluster = self.world._cluster
        self.plausible = defaultdict[str, list[Any]](
            list, {name: [*values] for name, values in PLAUSIBLE.items()}
        )
        self.requests: dict[tuple[str, str], dict[str, Any]] = {}
        self.undeclared: dict[str, dict[str, Any]] = {}
        self.staff, self.guest, self.bystander = self.players = [
            self._log_in("staff"),
            self._log_in("guest"),
            self._log_in("bystander"),
        ]
        roles = {role for method in self.cluster.plugins.client_methods() for role in method.roles}
        self.cluster.groups[self.staff.group].change_roles(self.staff.user, roles, ())
        self.cluster.settle()
        for name in ("name", "user", "to", "player"):
            self.offer(name, self.bystander.user)
        self.offer("object id", self.bystander.oid)

    def _log_in(self, name: str) -> Client:
        if self.cluster.plugins.login is None:
            return self.world.login(name, ["guest"] if name == "guest" else [])
        key = f"key-{name:_<43}"
        return self.world.login(player_of(key), token=key)

    def offer(self, parameter: str, *values: Any) -> None:
        """Add plausible values for the parameters with this name or type."""
        self.plausible[parameter] += values

    def do(self, client: Client, msg: str, /, **fields: Any) -> Any:
        """Make a call that must succeed, and let rate limits recover."""
        reply = client.call(msg, **fields)
        assert reply["status"] == 0, reply
        self.forget_rates()
        return reply

    def forget_rates(self) -> None:
        """Reset the token buckets of `rate_hz`, so that rate limits do not shield the handlers."""
        for group in self.cluster.groups:
            group.dispatcher._rates._empty_at.clear()

    def gather(self, room: str, **fields: Any) -> str:
        """Let all three players join a room, and return its name."""
        (name,) = {player.join(room, **fields) for player in self.players}
        self.offer("room", name)
        return name

    def signed(self, body: bytes) -> dict[str, str]:
        """The headers of a webhook with this body."""
        return {"X-Signature": hmac.new(SECRET.encode(), body, "sha256").hexdigest()}


def every_part(provider: IdentityProvider) -> tuple[Plugin, list[object]]:
    """A plugin that uses all parts, and an instance or subclass of each."""
    plugin, weekly = Plugin("game", "1"), parts.Schedule("monday 00:00")
    identities = parts.IdentityProvider(ISSUER, AUDIENCE, provider.address)
    steam = FakeSignIn("steam")
    profiles = parts.Profiles(plugin, "profile", pictures=["sun"], blocked_words=RUDE)
    best = parts.Leaderboard(plugin, "best")
    week = parts.Ranking(plugin, "week", keep="sum", season=weekly)
    matches = parts.RoomList(plugin, "matches", by="mode")
    daily = parts.Streak(plugin, "daily", weekly)
    blocks = parts.Blocks(plugin, "blocks")
    ranked = parts.Ranked(plugin, "ranked", team_size=3, blocks=blocks)

    @parts.Ranked(plugin, "blitz", blocks=blocks, rematches=1).room("duel")
    class Duel(parts.RankedMatch):
        def on_start(self, ctx: Context) -> None:
            self.finish(ctx)

    @ranked.room("arena")
    class Arena(parts.RankedMatch):
        pass

    @ranked.party
    @plugin.room("party", members=(1, 4), by=["mode"], wait_s=None)
    class Party(parts.Rounds):
        mode: str = shared("calm")

        def on_join(self, ctx: Context, member: Member) -> None:
            super().on_join(ctx, member)
            matches.show(ctx, self, mode=self.mode[:20])

    @plugin.on_join
    def score(ctx: Context, me: Object) -> None:
        best.submit(ctx, me.named, daily.claim(ctx, me), profile=profiles.of(ctx, me))
        week.submit(ctx, me.named, 1, profile=profiles.of(ctx, me))

    kiosk = FakeStore("kiosk")
    kiosk.buy("gems")
    return plugin, [
        *(weekly, identities, steam, profiles, best, week, matches, daily, ranked, Arena, Party),
        parts.Accounts(plugin, "account", providers=[identities, steam], mailer=FakeMailer()),
        parts.Chat(plugin, "chat", channels=["trade"], blocked_words=RUDE),
        parts.WordFilter(RUDE),
        blocks,
        parts.Moderation(plugin, "moderation"),
        parts.Purchases(
            plugin, "store", verify=lambda receipt, player: {"id": f"#{receipt}"}, deliver=lambda *_: None
        ),
        parts.Purchases(
            plugin,
            "outlet",
            catalog={"gems": parts.Product(prices={"USD": 99})},
            stores=[type("Steam", (FakeStore, parts.OrderingStore), {})("steam"), kiosk],
            deliver=lambda *_: None,
            on_refund=lambda *_: None,
            buyer=lambda *_: "7656",
        ),
        parts.Presence(plugin, "contacts"),
        parts.Invitations(plugin, "friends", "party"),
        parts.Relay(plugin, "relay"),
        parts.Recurring(plugin, "noon", weekly, lambda ctx: None),
    ]


def _prepare_community(stage: Stage) -> None:
    """An account, a chat with a reported message, and a private room: what `trade` and all parts share."""
    stage.do(stage.staff, "account.register", name="Captain", password=PASSWORD)
    stage.offer("name", "Captain")
    stage.gather("chat")
    stage.do(stage.bystander, "chat.say", room="chat", text="hello")
    stage.do(stage.guest, "chat.report", name=stage.bystander.user, because="rude")
    opened = stage.do(stage.staff, "friends.open", password=PASSWORD, mode="calm")
    stage.offer("invitation", opened["invitation"])
    for player in stage.players:
        stage.do(player, "friends.enter", invitation=opened["invitation"], password=PASSWORD)
    stage.offer("party", stage.gather(opened["room"]))
    stage.offer("queue", "default")
    stage.offer("player", *stage.staff.shared(opened["room"])["ready"])


def _prepare_mail(stage: Stage) -> None:
    """A confirmed address with a reset code, and another address with a confirmation code."""
    confirmed, pending = "captain@example.com", "cabin@example.com"
    stage.do(stage.staff, "account.set_email", email=confirmed, password=PASSWORD)
    stage.do(stage.staff, "account.confirm_email", token=stage.mail.code(confirmed))
    stage.do(stage.staff, "account.set_email", email=pending, password=PASSWORD)
    stage.do(stage.guest, "account.request_reset", email=confirmed)
    stage.offer("email", confirmed)
    stage.offer("token", stage.mail.code(confirmed), stage.mail.code(pending))


def _prepare_relay(stage: Stage) -> None:
    """A public match with a host and a client, and a private one."""
    room = stage.gather("relay")
    stage.do(stage.staff, "relay.connect", room=room, peer=1)
    stage.do(stage.guest, "relay.connect", room=room, peer=2)
    stage.offer("peer", 2, 3)
    stage.offer("sizes", {"2": 5})
    stage.offer("data", zlib.compress(b"hello"))
    stage.offer("invitation", stage.do(stage.bystander, "relay.open")["invitation"])


def _parts(folder: Path, provider: IdentityProvider) -> Stage:
    stage = Stage(every_part(provider)[0])
    _prepare_community(stage)
    _prepare_mail(stage)
    stage.do(stage.staff, "account.connect", token=provider.token(iss=ISSUER, aud=AUDIENCE, sub="captain"))
    stage.offer("identity", stage.do(stage.staff, "account.show")["identities"][0]["id"])
    stage.offer("provider", "steam")
    for argument in ("auth_code", "token"):
        stage.offer(argument, FakeSignIn("steam").token("1"))
    stage.offer("token", provider.token(iss=ISSUER, aud=AUDIENCE, sub="someone"))
    stage.do(stage.guest, "moderation.report", name=stage.bystander.user, because="rude")
    for player in (stage.staff, stage.guest):
        stage.do(player, "contacts.add", name=stage.bystander.user)
        stage.do(player, "blitz.search")
    stage.world.advance(1.5)  # their duel ends, and a rematch is on offer
    stage.offer("store", "steam", "kiosk")
    stage.offer("product", "gems")
    stage.offer("receipt", "kiosk-1")
    _prepare_relay(stage)
    stage.gather("hall")
    return stage


def _template(name: str, folder: Path) -> Stage:
    scaffold(Game(name="game", gateway_port=9000), folder / name, name)
    return Stage(folder / name / "plugin")


def _trade(folder: Path, provider: IdentityProvider) -> Stage:
    stage = _template("trade", folder)
    _prepare_community(stage)
    match = stage.gather("match", mode="calm")
    stage.world.advance(6)
    for player in stage.players:
        stage.do(player, "match.go", room=match, x=49, y=50)
        stage.world.put(player, gold=1_000)
    stage.world.advance(2)
    for player in (stage.staff, stage.guest):
        stage.do(stage.bystander, "match.offer", room=match, to=player.user, terms={"gold": 1})
    stage.offer("offer", {"by": stage.bystander.user, "terms": {"gold": 1}})
    stage.offer("terms", {"gold": 1})
    stage.offer("good", "salt")
    stage.offer("ship", "skiff", "clipper")
    stage.requests["POST", "/pay"] = {"payment": "p1", "player": stage.guest.user, "gold": 5}
    return stage


def _gems(folder: Path, provider: IdentityProvider) -> Stage:
    stage = _template("gems", folder)
    stage.gather("lobby")
    stage.gather("match")
    stage.world.advance(6)
    return stage


def _shooter(folder: Path, provider: IdentityProvider) -> Stage:
    stage = _template("shooter", folder)
    stage.gather("arena")
    stage.world.advance(1)
    return stage


def _world(folder: Path, provider: IdentityProvider) -> Stage:
    """Two members of a guild and an invited hero, all hurt, between merchant, banker and loot."""
    scaffold(Game(name="game", gateway_port=9000), folder / "world", "world")
    island, loot = folder / "world/plugin/island.tmx", '<object id="999" type="loot" x="1760" y="2384"/>'
    island.write_text(island.read_text().replace("</objectgroup>", f"{loot}</objectgroup>"))
    stage = Stage(island.parent)
    world, views = stage.world, [player.world("realm") for player in stage.players]
    for view in views:
        view.walk_to(54.7, 74.5)
    world.advance(2)
    stage.do(stage.bystander, "realm.found", room="realm", name="Owls")
    stage.do(stage.bystander, "realm.bank", room="realm", give={"potion": 1}, want={})
    stage.do(stage.bystander, "realm.offer", room="realm", give={"potion": 1}, want={"potion": 1})
    for view in views:
        world.put(view.me["id"], hp=1, guild="Owls", invitation="Owls")
    world.put(views[1].me["id"], guild="")
    stage.offer("object id", views[1].me["id"])
    stage.offer("object id", views[2].me["id"], *(loot["id"] for loot in views[0].entities("loot")))
    stage.offer("guild", "Owls")
    stage.offer("map", "island")
    for name in ("give", "want", "buy", "sell"):
        stage.offer(name, {"potion": 1})
    stage.do(stage.staff, "account.register", name="Captain", password=PASSWORD)
    stage.do(stage.guest, "moderation.report", name=stage.bystander.user, because="rude")
    stage.offer("name", "Captain")
    return stage


def _survival(folder: Path, provider: IdentityProvider) -> Stage:
    """Three hurt and rich players beside a tree, a door and a chest, whose owner is the others' friend."""
    stage = _template("survival", folder)
    world, views = stage.world, [player.world("wilds") for player in stage.players]
    world.advance(0.5)
    for view in views:
        world.place(view, at=(490.5, 500.5))
        world.put(view, hp=1, bag=dict.fromkeys(("wood", "stone", "gem", "berry"), 50))
    for view in views[:2]:
        world.put(view, friends=[views[2].me["id"]])
    stage.do(stage.bystander, "wilds.build", room="wilds", piece="door", x=490, y=501)
    stage.do(stage.bystander, "wilds.build", room="wilds", piece="chest", x=491, y=500)
    world.advance(0.5)
    stage.offer("object id", *(view.me["id"] for view in views), *world.all("door"), *world.all("chest"))
    stage.offer("piece", "wall")
    stage.offer("x", 488, 492)
    stage.offer("y", 500)
    stage.offer("give", {"wood": 1})
    stage.offer("take", {"wood": 0})
    stage.do(stage.staff, "account.register", name="Captain", password=PASSWORD)
    stage.do(stage.guest, "moderation.report", name=stage.bystander.user, because="rude")
    stage.offer("name", "Captain")
    return stage


def _plain(folder: Path, provider: IdentityProvider) -> Stage:
    stage = _template("plain", folder)
    stage.gather("field")
    return stage


def _new_plugin(folder: Path, provider: IdentityProvider) -> Stage:
    scaffold_plugin("notes", folder / "notes")
    return Stage(folder / "notes")


def _chat_sample(folder: Path, provider: IdentityProvider) -> Stage:
    stage = Stage(SAMPLES / "chat")
    for player in stage.players:
        stage.do(player, "chat.join", room="hall")
    stage.do(stage.guest, "moderation.report", name=stage.bystander.user, because="rude")
    return stage


def _world_sample(folder: Path, provider: IdentityProvider) -> Stage:
    stage = Stage(SAMPLES / "world")
    for player in stage.players:
        stage.world.put(player, gold=10, bag=["lamp"], offers={"rope": 1})
    stage.do(stage.staff, "world.place", thing="lamp")
    stage.offer("thing", "lamp", "rope")
    return stage


def _classic_sample(folder: Path, provider: IdentityProvider) -> Stage:
    stage = Stage(SAMPLES / "classic_sample")
    stage.undeclared["say"] = {"text": "hello"}
    stage.gather("hall")
    return stage


STAGES: Final[dict[str, Callable[[Path, IdentityProvider], Stage]]] = {
    "parts": _parts,
    "trade": _trade,
    "gems": _gems,
    "shooter": _shooter,
    "plain": _plain,
    "new_plugin": _new_plugin,
    "chat": _chat_sample,
    "world": _world,
    "survival": _survival,
    "world_sample": _world_sample,
    "classic_sample": _classic_sample,
}
assert GAMES.keys() <= STAGES.keys(), "each template needs a stage"
