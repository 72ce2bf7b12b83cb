"""Guessing is bounded, locks no owner out, and does not reveal which names exist."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from connserver.parts.accounts import credentials, throttle
from partition.testing import TestWorld
from tests.support.accounts import DAY_S, PASSWORD, ask, enter, in_flight, open_as, outcome, register

SCHOOL, HOME = "203.0.113.7", "198.51.100.1"
GUESS = "wrong guess"


def guess(world: TestWorld, name: str, times: int, address: str = SCHOOL) -> list[str]:
    """Guess as a new guest each time."""
    return [enter(world, f"bot-{name}-{number}-", name, GUESS, address) for number in range(times)]


def test_a_guesser_delays_only_strangers_at_the_same_address(world: TestWorld) -> None:
    ann = register(world, "ann")
    assert enter(world, "phone", "ann", address=SCHOOL) == ann.user
    world.advance(5)
    assert guess(world, "ann", 7) == ["wrong"] * 5 + ["wait"] * 2
    assert enter(world, "stranger", "ann", address=SCHOOL) == "wait"
    assert enter(world, "phone", "ann", address=SCHOOL) == ann.user
    assert enter(world, "tablet", "ann", address=HOME) == ann.user
    ann = open_as(world, "ann", address=SCHOOL)
    assert outcome(ann.call("account.change", old=PASSWORD, new="battery staple")) == "ok"


def test_a_signed_in_device_cannot_guess_freely_or_block_another(world: TestWorld) -> None:
    ann = register(world, "ann")
    enter(world, "stolen", "ann")
    stolen = open_as(world, "stolen", ann.user)
    codes = [outcome(ask(world, stolen, "change", old=GUESS, new="battery staple")) for _ in range(9)]
    assert codes == ["wrong"] * 8 + ["wait"]
    assert outcome(ask(world, ann, "change", old=PASSWORD, new="battery staple")) == "ok"


def test_claiming_a_taken_name_gives_no_access_to_its_password(world: TestWorld) -> None:
    ann, thief = register(world, "ann"), open_as(world, "thief")
    with in_flight(world, thief, "register", b"is taken", name="ann", password="my own password"):
        world.advance(5)
        with pytest.raises(TimeoutError):  # it waits behind the refusal
            thief.call("account.change", old=PASSWORD, new="battery staple")
    assert enter(world, "phone", "ann") == ann.user


def test_an_unknown_name_gets_the_same_answers_for_the_same_work(world: TestWorld) -> None:
    register(world, "ann")
    observed = []
    for name in ("ann", "nobody"):
        with patch.object(credentials, "hash_password", wraps=credentials.hash_password) as hashing:  # type: ignore[attr-defined]
            codes = guess(world, name, 7)
        observed.append((codes, [call.args[1].rpartition("$")[0] for call in hashing.call_args_list]))
    assert observed[0] == observed[1]
    world.advance(2 * DAY_S)
    assert not world.all("account-decoy")


def test_an_owner_signs_in_during_an_attack_from_hundreds_of_networks() -> None:
    table: throttle.Table = {}
    sources, guesses = [f"network {number}" for number in range(200)], 0
    for now in range(0, DAY_S, 1_800):
        for source in sources:
            if not throttle.wait_s(table, source, now):
                throttle.count_failure(table, source, now)
                guesses += 1
        assert throttle.wait_s(table, "owner", now) == 0
    assert guesses <= 7 * len(sources)


def test_the_number_of_guessing_networks_is_bounded() -> None:
    table: throttle.Table = {}
    for number in range(throttle.MAX_SOURCES + 50):
        if not throttle.wait_s(table, str(number), 0):
            throttle.count_failure(table, str(number), 0)
    assert len(table) == throttle.MAX_SOURCES and throttle.wait_s(table, "another", 60) > 0
    assert throttle.wait_s(table, "another", DAY_S + 60) == 0 and not table


def test_the_networks_of_one_ipv6_subscriber_count_together() -> None:
    first, second, other = ("2001:db8:1:1::/64", "2001:db8:1:ffff::/64", "2001:db8:2::/64")
    assert throttle.network_tag(first) == throttle.network_tag(second) != throttle.network_tag(other)
