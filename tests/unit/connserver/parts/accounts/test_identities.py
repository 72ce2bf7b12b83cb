"""Linked identities: one per user of a provider, and the owner decides which remain."""

from __future__ import annotations

from base64 import urlsafe_b64encode

import pytest

from connserver import parts
from connserver.parts.accounts.identities import MAX_IDENTITIES
from connserver.parts.accounts.kinds import has_device
from connserver.testing import FakeSignIn
from partition.testing import TestWorld
from tests.support.accounts import PASSWORD, ask, can_open, enter, in_flight, open_as, outcome, register
from tests.unit.connserver.parts.accounts.game import ISSUER, SHORT_ISSUER, connect, new_game, provider, token

NEW = "battery staple"


def test_all_client_ids_and_issuer_spellings_lead_to_the_first_player(world: TestWorld) -> None:
    ann, phone = open_as(world, "ann"), open_as(world, "phone")
    assert connect(world, ann, "4711", SHORT_ISSUER) == ann.user
    provider.rotate()  # it signs with a key that is new to the cluster
    for issuer, audience in [(ISSUER, "web"), (SHORT_ISSUER, "app"), (ISSUER, ["other", "app"])]:
        assert connect(world, phone, "4711", issuer, audience) == ann.user
        assert connect(world, ann, "4711", issuer, audience) == ann.user
    assert ask(world, ann, "show")["providers"] == [ISSUER] and can_open(world, "phone", ann.user)
    assert len(world.all("account-identity")) == len(world.all("account-record")) == 1


@pytest.mark.slow
def test_identities_survive_a_change_of_the_accepted_spellings(world: TestWorld) -> None:
    def accept(*issuers: str | list[str]) -> None:
        providers = [
            parts.IdentityProvider(issuer, app, provider.address)
            for issuer in issuers
            for app in ("app", "web")
        ]
        world.use([new_game(providers=providers)])

    ann, bob, dora, phone = (open_as(world, name) for name in ("ann", "bob", "dora", "phone"))
    accept(ISSUER, SHORT_ISSUER)
    connect(world, ann, "1", SHORT_ISSUER)
    assert [connect(world, bob, "2", ISSUER), connect(world, dora, "2", SHORT_ISSUER)] == [
        bob.user,
        dora.user,
    ]
    for spellings in ([ISSUER, SHORT_ISSUER], [SHORT_ISSUER, ISSUER]):
        accept(spellings)
        assert {connect(world, phone, "1", issuer) for issuer in spellings} == {ann.user}
        assert [connect(world, phone, "2", issuer) for issuer in (ISSUER, SHORT_ISSUER)] == [
            bob.user,
            dora.user,
        ]


def test_bad_tokens_are_refused(world: TestWorld) -> None:
    thief = open_as(world, "thief")
    payloads = [b"[" * 9_000, b"7", b'{"iss":"\\ud800"}', b'{"iss":["id.example"],"aud":{}}']
    unsigned = [f"e30.{urlsafe_b64encode(payload).decode()}.é" for payload in payloads]
    signed = [
        token("1", audience="another game"),
        token("1", "https://evil.example"),
        token(""),
        token("1" * 300),
    ]
    for wrong in (*signed, *unsigned, token("1")[:-9] + "AAAAAAAAA", "", "a.b.c", "x" * 60_000):
        assert outcome(ask(world, thief, "connect", token=wrong)) == "bad_token", wrong[:80]
    assert connect(world, thief, "é" * 255) == thief.user


def test_an_owner_unlinks_an_identity_but_not_the_last_way_in(world: TestWorld) -> None:
    ann = open_as(world, "ann")
    connect(world, ann, "ann")
    connect(world, open_as(world, "stolen"), "ann")
    connect(world, open_as(world, "stolen", ann.user), "thief")
    own, foreign = ask(world, ann, "show")["identities"]
    assert (own["used_here"], foreign["used_here"]) == (True, False) and own["linked_at"] < foreign[
        "linked_at"
    ]
    assert outcome(ask(world, ann, "disconnect", identity=foreign["id"])) == "ok"
    thief = open_as(world, "thief")
    assert not can_open(world, "stolen", ann.user) and connect(world, thief, "thief") == thief.user
    assert outcome(ask(world, ann, "disconnect", identity=foreign["id"])) == "not_linked"
    assert outcome(ask(world, ann, "disconnect", identity=own["id"])) == "last_credential"
    ask(world, ann, "register", name="ann", password=PASSWORD)
    assert outcome(ask(world, ann, "disconnect", identity=own["id"])) == "ok"
    assert ask(world, ann, "show")["identities"] == []


def test_a_new_password_unlinks_what_the_owner_does_not_vouch_for(world: TestWorld) -> None:
    ann = register(world, "ann")
    connect(world, ann, "own")
    for device in ("phone", "thief"):
        enter(world, device, "ann")
        connect(world, open_as(world, device, ann.user), device)
    phone_id = ask(world, ann, "show")["identities"][1]["id"]
    assert ask(world, ann, "change", old=PASSWORD, new=NEW, keep=[phone_id])["unlinked"] == [ISSUER]
    guest = open_as(world, "guest")
    assert [connect(world, guest, subject) for subject in ("own", "phone", "thief")] == [
        ann.user,
        ann.user,
        guest.user,
    ]


def test_a_link_in_flight_does_not_outlast_the_password(world: TestWorld) -> None:
    ann = register(world, "ann")
    enter(world, "thief", "ann")
    world.use([new_game(providers=[parts.IdentityProvider(ISSUER, "web", provider.address)])])
    with in_flight(
        world, open_as(world, "thief", ann.user), "connect", b"take-identity", token=token("intruder")
    ):
        assert outcome(ask(world, ann, "change", old=PASSWORD, new=NEW)) == "ok"
    assert ask(world, ann, "show")["identities"] == [] and not world.all("account-identity")


def test_a_sign_in_in_flight_does_not_outlast_its_identity(world: TestWorld) -> None:
    ann = register(world, "ann")
    connect(world, ann, "lost")
    with in_flight(world, open_as(world, "thief"), "connect", b"account.admit", token=token("lost")) as late:
        ask(world, ann, "disconnect", identity=ask(world, ann, "show")["identities"][0]["id"])
    assert late == ["revoked"] and not can_open(world, "thief", ann.user)


def test_an_account_has_a_bounded_number_of_identities(world: TestWorld) -> None:
    ann = open_as(world, "ann")
    outcomes = [connect(world, ann, str(number)) for number in range(MAX_IDENTITIES + 1)]
    assert outcomes == [ann.user] * MAX_IDENTITIES + ["too_many"]
    assert len(world.all("account-identity")) == MAX_IDENTITIES


@pytest.mark.slow(after=1)
@pytest.mark.parametrize("gateway", [False, True])
def test_a_crash_at_any_commit_links_once(world: TestWorld, gateway: bool) -> None:
    ann, phone, replies = open_as(world, "ann"), open_as(world, "phone"), []
    for client in (ann, phone):
        for step in world.steps_of(
            lambda: replies.append(client.call("account.connect", token=token("1"))),  # noqa: B023
            gateway=gateway,
        ):
            (record,) = world.all("account-record").values()
            assert outcome(replies[-1]) == ann.user and has_device(record["browsers"], client.user), step
            assert (record["identities"], record["linking"]) == ([f"{ISSUER} 1"], [])


@pytest.mark.parametrize("seed", range(6))
def test_a_registration_that_fails_meanwhile_does_not_skip_the_question_about_progress(seed: int) -> None:
    steam = FakeSignIn("steam")
    world = TestWorld([new_game(providers=[steam])], fakes=[steam], seed=seed, groups=3, delay_s=0.1)
    guest, owner = world.guest("a"), world.guest("b")  # their groups let the two requests overlap
    world.together(lambda: guest.call("game.earn"))
    world.together(lambda: owner.call("account.connect", provider="steam", token=steam.token("1")))
    world.together(lambda: owner.call("account.register", name="anna", password=PASSWORD))
    connected, registered = world.together(
        lambda: guest.call("account.connect", provider="steam", token=steam.token("1")),
        lambda: guest.call("account.register", name="anna", password=NEW),
    )
    assert (connected["code"], registered["code"]) == ("has_progress", "taken")
