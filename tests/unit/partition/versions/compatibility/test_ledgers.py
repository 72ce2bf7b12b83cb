"""Changes of shops that would, or would not, let a receipt pay again."""

from functools import partial
from typing import Any

import pytest

from connserver import Plugin
from connserver.errors import DeliversAgain
from connserver.parts import Product, Purchases
from connserver.providers.google import GooglePlay
from connserver.testing import FakeStore, TestWorld

pytestmark = pytest.mark.filterwarnings(
    "ignore:Removing .* without a handler", "ignore:Released clients can no longer"
)


def ignore(*arguments: Any) -> None: ...


def accept(receipt: str, player: str) -> dict[str, str]:
    return {"id": receipt}


def shop(text: str) -> Plugin:
    """A plugin with one shop, which is written as its name and options."""
    name, *words = text.split()
    plugin, options = Plugin(name, "1"), dict(word.split("=") for word in words)
    if "verify" in options:
        Purchases(
            plugin, name, deliver=ignore, verify=accept if options["verify"] == "same" else partial(accept)
        )
    else:
        own_stores = [FakeStore(store) for store in options.get("own", "").split("+") if store]
        Purchases(
            plugin,
            name,
            catalog={options.get("sells", "gems"): Product()},
            stores=[GooglePlay(f"com.example.{options.get('app', 'game')}"), *own_stores],
            not_before=float(options.get("since", 0)),
            deliver=ignore,
            on_refund=ignore,
        )
    return plugin


class Game:
    """Steps are separated by `>`. Each lists the shops of a version, or is `sell` for the first shop."""

    def __init__(self) -> None:
        self.google = FakeStore("google")
        self.world = TestWorld([shop("a")], fakes=[self.google])
        self.receipt = self.google.buy("gems")
        self.name = "a"

    def run(self, steps: str) -> None:
        for step in steps.split(" > "):
            if step == "sell":
                assert self.redeem()["status"] == 0
            else:
                self.world.use([shop(text) for text in step.split(",") if text != "none"], delete_data=True)
                self.name = step[0]

    def redeem(self) -> dict[str, Any]:
        return self.world.login("ann").call(f"{self.name}.redeem", store="google", receipt=self.receipt)


@pytest.mark.parametrize(
    "steps",
    [
        "a > sell > b",
        "a > sell > none > b",
        "a > sell > a, b",
        "a > sell > a, b since=5",
        "a > sell > a sells=hats > a sells=hats, b",
        "a, b sells=hats since=5 > sell > b since=5",
        "a since=5 > sell > b since=5",
        "a > sell > b since=5 > b",
        "a > b > sell > a",
        "a > b > a > sell > b",
        "a > sell > b verify=own",
        "a verify=own > sell > none > b verify=own",
        "a verify=same > sell > a verify=same, b verify=same",
        "a verify=own > sell > a",
        "a verify=own > sell > none > a",
        "a verify=own > sell > a since=5 > a",
        "a own=kiosk > sell > a own=booth",
        "a own=kiosk > sell > a > a own=booth",
        "a own=kiosk > a own=booth > sell > a own=kiosk",
    ],
)
def test_a_change_that_would_deliver_again_is_refused(steps: str) -> None:
    game, (allowed, _, last) = Game(), steps.rpartition(" > ")
    game.run(allowed)
    with pytest.raises(DeliversAgain, match="would deliver their purchases"):
        game.run(last)


@pytest.mark.parametrize(
    "steps",
    [
        "a > b > c verify=own > c > sell > c",
        "a > sell > none > a",
        "a > sell > a, b sells=hats > b sells=hats > a, b sells=hats > a",
        "a > sell > a, b app=sequel",
        "a > sell > b since=5 > b since=5 > a",
        "a, b > sell > a, b > none > a, b",
        "a verify=own > sell > a verify=own, b verify=own > b verify=own > none > b verify=own",
        "a verify=own > sell > a since=9 > a since=5 > a verify=own",
        "a verify=own > sell > a since=5 > a since=5, b sells=hats",
        "a own=kiosk > sell > a own=kiosk+booth > a own=booth > a own=kiosk",
        "a own=kiosk > a own=booth > sell > a own=booth+stall",
        "a own=kiosk > sell > a own=booth since=5",
        "a own=steam > sell > a own=apple",
    ],
)
def test_a_change_that_adds_no_risk_is_accepted(steps: str) -> None:
    Game().run(steps)
