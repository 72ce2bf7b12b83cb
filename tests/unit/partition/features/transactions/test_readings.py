"""Parts read a borrowed user, such as `caller`, wherever the handler runs."""

from contextlib import suppress

import pytest

from connserver import Context, Object, Plugin, Refused, method
from connserver.parts import Accounts, Product, Profiles, Purchases, Ranked
from connserver.testing import FakeStore, TestWorld


class Game:
    """Ann and a village, in different groups if there are two."""

    def __init__(self, groups: int = 2) -> None:
        self.attempts = attempts = []
        self.store = FakeStore("google")
        plugin = Plugin("game", "1")
        catalog = {"crown": Product(permanent=True)}
        shop = Purchases(
            plugin,
            "shop",
            catalog=catalog,
            stores=[self.store],
            deliver=lambda *_: None,
            on_refund=lambda *_: None,
        )
        self.profiles = profiles = Profiles(plugin, "profile")
        accounts = Accounts(plugin, "account")
        ranked = Ranked(plugin, "ranked")

        @plugin.kind("player", user=True)
        class Player(Object):
            gold: int = 100

        @plugin.kind("village")
        class Village(Object):
            levels: int = 0

            @method("village.build")
            def build(self, ctx: Context, caller: Player) -> None:
                attempts.append(caller.named)
                caller.gold -= 1
                self.levels += 2 if shop.owns(ctx, caller, "crown") else 1

            @method("village.plan")
            def plan(self, ctx: Context) -> None:
                ctx.timer("build").set(self.build, after_s=1, caller=ctx.user)

            @method("village.guess")
            def guess(self, ctx: Context, caller: Player, refuses: bool) -> bool:
                with suppress(Exception):
                    return shop.owns(ctx, caller, "crown")
                if refuses:
                    raise Refused("unknown")
                return False

            @method("village.greet")
            def greet(self, ctx: Context, caller: Player, guest: Player) -> list[str | int]:
                names = [profiles.of(ctx, each)["name"] for each in (caller, guest)]
                return [*names, ranked.rating(ctx, caller), accounts.subject(ctx, caller, "steam")]

        self.world = TestWorld([plugin], groups=groups, fakes=[self.store], check_logins=False)
        self.ann = self.world.login("ann")
        self.dora = self.world.login("dora")
        assert len({self.ann.group, self.dora.group}) == groups
        self.village = self.world.create("village", near=self.dora)

    def call(self, verb, **fields):
        return self.ann.call(f"village.{verb}", village=self.village, **fields)

    def buy(self):
        assert self.ann.call("shop.redeem", store="google", receipt=self.store.buy("crown"))["status"] == 0

    def totals(self):
        return self.world.fields(self.village)["levels"], self.world.fields(self.ann)["gold"]


@pytest.fixture(params=[1, 2])
def game(request):
    return Game(request.param)


def test_a_method_sees_what_its_caller_owns_now_and_starts_over_only_once(game):
    game.call("build")
    game.buy()
    game.call("build")
    assert game.totals() == (3, 98)
    assert len(game.attempts) == 3
    game.world.check()


def test_a_timer_can_ask_too(game):
    game.buy()
    game.call("plan")
    game.world.advance(2)
    assert game.totals() == (2, 99)
    game.world.check()


@pytest.mark.parametrize("refuses", [False, True])
def test_a_handler_that_catches_everything_still_gets_the_truth(game, refuses):
    game.buy()
    assert game.call("guess", refuses=refuses)["result"] is True


def test_several_parts_read_several_users(game):
    game.ann.call("profile.set", name="Queen")
    game.dora.call("profile.set", name="Duchess")
    assert game.call("greet", guest=game.dora)["result"] == ["Queen", "Duchess", 1500, ""]


def test_a_crash_at_any_step_charges_once():
    game = Game()
    game.buy()
    for step in game.world.steps_of(lambda: game.call("build")):
        assert game.totals() == (2, 99), step


def test_a_reading_that_fails_gives_no_answer(game):
    game.profiles._profile = lambda ctx, me: 1 / 0
    reply = game.ann.start("village.greet", village=game.village, guest=game.dora)
    game.world.advance(4)
    assert reply()["code"] == "busy"
    assert game.call("build")["status"] == 0
