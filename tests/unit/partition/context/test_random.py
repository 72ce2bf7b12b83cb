"""`ctx.random` cannot be predicted, and repeats where it must."""

from collections.abc import Callable
from copy import deepcopy
from random import Random
from typing import Any

import pytest

from connserver import Context, Object, Plugin
from connserver.cluster.feature_levels import FeatureLevel
from partition.kernel.handlers.keyed_random import KeyedRandom
from partition.testing import TestWorld

TWISTER_WORDS = 624


def draw(
    act: Callable[[Context], Any], *, payment: bool = False, level: int = 0, times: int = 1
) -> list[Any]:
    plugin = Plugin("game", "1")
    results = []

    @plugin.internal(payment=payment)
    def roll(ctx: Context, me: Object) -> None:
        results.append(act(ctx))

    @plugin.method("game.roll", payment=payment)
    def start(ctx: Context, me: Object) -> None:
        results.append(act(ctx))
        ctx.call(me, roll)

    world = TestWorld([plugin])
    for group in world._cluster.groups:
        group.dispatcher.level = level or group.dispatcher.level
    ann = world.login("ann")
    for _ in range(times):
        assert ann.call("game.roll")["status"] == 0
    return results


def untempered(word: int) -> int:
    for shift, mask in ((-18, 0xFFFFFFFF), (15, 0xEFC60000), (7, 0x9D2C5680), (-11, 0xFFFFFFFF)):
        tempered = word
        for _ in range(5):
            word = tempered ^ ((word << shift if shift > 0 else word >> -shift) & mask)
    return word


def is_predictable(random: Random) -> bool:
    clone = Random()
    clone.setstate((3, (*(untempered(random.getrandbits(32)) for _ in range(TWISTER_WORDS)), 624), None))
    return clone.random() == random.random()


@pytest.mark.parametrize("payment", [False, True])
def test_many_outputs_do_not_predict_the_next(payment: bool) -> None:
    assert is_predictable(Random(1))
    assert draw(lambda ctx: is_predictable(ctx.random), payment=payment) == [False, False]


def test_a_payment_that_an_older_node_could_replay_draws_as_that_node_would() -> None:
    def act(ctx: Any) -> bool:
        return bool(ctx.random.random() == Random(f"{ctx.caller.payment.seed} False").random())

    assert draw(act, payment=True, level=FeatureLevel.DEPARTURES) == [True, True]


def test_a_seed_applies_only_to_its_own_handler() -> None:
    def act(ctx: Context) -> float:
        first = ctx.random.random()
        ctx.random.seed(7)
        assert ctx.random.sample(range(99), 9) == Random(7).sample(range(99), 9)
        return first

    drawn = draw(act, times=2)
    assert len(set(drawn)) == 4
    assert draw(act, times=2) == drawn


def test_the_state_can_be_saved_and_copied() -> None:
    def sample(random: Random) -> list[Any]:
        return [random.gauss(), random.randbytes(100), random.getrandbits(70), random.randint(1, 10**6)]

    random = KeyedRandom()
    sample(random)
    state, copy = random.getstate(), deepcopy(random)
    expected = sample(random)
    random.setstate(Random(1).getstate())
    assert sample(random) == sample(Random(1))
    random.setstate(state)
    assert sample(random) == sample(copy) == expected


@pytest.mark.parametrize("bits", [0, 1, 63, 64, 65, 512, 513])
def test_each_requested_bit_is_random(bits: int) -> None:
    random = KeyedRandom(b"key")
    ones, zeros = 0, (1 << bits) - 1
    for _ in range(40):
        number = random.getrandbits(bits)
        ones |= number
        zeros &= number
    assert (ones, zeros) == ((1 << bits) - 1, 0)
