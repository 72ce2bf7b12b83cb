"""A shop of release 0.5.0 continues after an upgrade, a rollback to the last release, and the finish."""

from pathlib import Path

import pytest

from connserver.cluster.feature_levels import OLDEST
from tests.compatibility.releases import Release, output_of, run_python
from tests.support import boards

GAME = """
from connserver.parts import Product, Purchases
from connserver.testing import FakeStore

plugin, store = Plugin("game", "1.0"), FakeStore("google")
crown, gems, late, disputed = map(store.buy, ("crown", "gems", "gems", "gems"))

@plugin.kind("player")
class Buyer(Object):
    gems: int = 0

@plugin.method("game.wallet")
def wallet(ctx: Context, me: Buyer):
    return [me.gems, shop.owns(ctx, me, "crown")]

def book(ctx, me, purchase):
    me.gems += -1 if "reason" in purchase else 1

def visit(name, method, **fields):
    client = world.login(name)
    reply = client.call(method, **fields)
    client.call("logout")  # the next world uses the same session IDs
    return reply

def redeem(name, receipt):
    return visit(name, "shop.redeem", store="google", receipt=receipt).get("code")

def wallets():
    world.advance(1300)
    world.check()
    save(world, file)
    return [visit(name, "game.wallet")["result"] for name in ("ann", "bob")]

catalog = {"gems": Product(), "crown": Product(permanent=True)}
shop = Purchases(plugin, "shop", catalog=catalog, stores=[store], deliver=book, on_refund=book)
"""
STEPS = (
    """
world = TestWorld([plugin])
assert not any(redeem("ann", receipt) for receipt in (crown, gems, disputed))
store.refund(disputed)
assert wallets() == [[2, True], [0, False]]
""",
    f"""
world = load(plugin, file, {OLDEST:d})
assert [redeem("bob", receipt) for receipt in (gems, late, "x")] == ["receipt_taken", None, "bad_receipt"]
store.refund(gems)
assert wallets() == [[1, True], [1, False]]
""",
    """
world = load(plugin, file)
store.refund(late)
assert wallets() == [[1, True], [0, False]]
""",
    """
world = load(plugin, file)
store.reverse_refund(disputed)  # its operator may have returned the goods by hand
assert not redeem("bob", crown)
assert wallets() == [[1, False], [0, True]]
""",
)


@pytest.mark.parametrize("release", ["0.5.0"], indirect=True, scope="session")
def test_releases_continue_each_others_purchases(release: Release, tmp_path: Path) -> None:
    start = f"{Path(boards.__file__).read_text()}file = Path({str(tmp_path / 'world')!r})\n{GAME}"
    environments = (release.environment, None, Release.last().environment, None)
    for step, environment in zip(STEPS, environments, strict=True):
        output_of(run_python("-P", "-c", start + step, environment=environment))
