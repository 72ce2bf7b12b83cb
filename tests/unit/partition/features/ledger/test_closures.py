"""A game that is closed for maintenance stays closed through a restore, until its owner opens it."""

from typing import Any

import pytest

from connserver import Context, GameState, Object, Plugin, Refused, shared
from connserver.admin.backup.replay_plan import ReplayPlan, describe_replay
from connserver.admin.players.player_limit import limit_players, occupancy
from connserver.cluster.admin_api.ledger import GetReplayStatus
from connserver.cluster.messages import Image
from connserver.protocol.records import pack_record
from connserver.testing import TestWorld
from partition.features.ledger.entries import Entry
from partition.interface.ledger import MERGED_KINDS, Merge
from partition.kernel.stops import STOPS_LOCAL, StoredStops
from partition.process.report import HOLD, reported_operations
from tests.support.operator import operator
from tests.unit.partition.features.ledger.game import Shop

NOTICE = "Back at 10:00"
OPEN = {"ok"}
CLOSED = {NOTICE}


def game(*, has_gate: bool = True) -> Plugin:
    plugin = Plugin("game", "2" if has_gate else "1")

    @plugin.kind("player", user=True)
    class Player(Object):
        gold: int = 0

    if not has_gate:
        return plugin

    @plugin.state("doors")
    class Doors(GameState):
        maintenance: str = shared("")
        testers: set[str] = shared(set())
        jackpot: int = 0

        def open_later(self, ctx: Context) -> None:
            ctx.timer("open").set(self.open, after_s=60)

        def open(self, ctx: Context) -> None:
            self.maintenance = ""

        @property
        def notice(self) -> str:
            return self.maintenance

    @plugin.gate
    def maintenance(ctx: Context) -> None:
        doors = ctx.state(Doors)
        if doors.notice and ctx.user_name not in doors.testers:
            raise Refused("maintenance", doors.notice, retry_after_ms=30_000)

    return plugin


def answers(world: TestWorld) -> set[str]:
    """Return what players of all groups are told when they log in."""
    told = set()
    for number in range(12):
        try:
            world.login(f"player{number}")
            told.add("ok")
        except Refused as refusal:
            told.add(refusal.reason)
    return told


def put(world: TestWorld, **fields: Any) -> None:
    world.put("doors:doors", **fields)


def ledger(world: TestWorld) -> list[Image]:
    return [image for group in world._cluster.groups for image in group.store if image.kind in MERGED_KINDS]


def plan(backup: list[Image], later: list[Image]) -> str:
    return "\n".join(describe_replay(ReplayPlan.of(Merge.of(backup, later, ()))))


def restored_without_gate() -> TestWorld:
    world = TestWorld([game(has_gate=False)], groups=2)
    backup = world.backup()
    world.use([game()])
    put(world, maintenance=NOTICE)
    world.restore(backup)
    world.restore(backup)
    return world


@pytest.mark.parametrize("groups", [1, 3])
def test_only_what_the_gate_reads_outlasts_a_restore_and_the_game_opens_as_usual(groups: int) -> None:
    world = TestWorld([game()], groups=groups)
    backup = world.backup()
    put(world, maintenance=NOTICE, testers={"tess"}, jackpot=1_000)
    assert "doors.maintenance, doors.testers.\nThe game STAYS CLOSED" in plan([], ledger(world))
    for _ in range(2):
        world.restore(backup, "all")
        assert answers(world) == CLOSED
        assert world.login("tess").connected
    assert world.fields("doors:doors")["jackpot"] == 0
    assert operator(world).call(GetReplayStatus(group=0)).is_closed
    put(world, maintenance="")
    assert answers(world) == OPEN
    world.restore(backup)
    assert answers(world) == OPEN


def test_without_a_gate_only_staff_get_in_until_the_limit_is_switched_off() -> None:
    world = restored_without_gate()
    assert answers(world) == CLOSED
    assert world.login("sam", roles=["staff"]).connected
    world.restart(1)
    world._cluster.split(0)
    limit_players(operator(world), 500)
    world.advance(300)
    assert answers(world) == CLOSED
    assert all(group.stops.is_closed for group in world._cluster.groups)
    limit_players(operator(world), 0)
    world.advance(1)
    world.restart(1)
    assert answers(world) == OPEN


def test_a_hold_is_reported_until_it_ends() -> None:
    world = restored_without_gate()
    assert occupancy(operator(world)).is_held
    assert all(HOLD in reported_operations(group) for group in world._cluster.groups)
    limit_players(operator(world), 0)
    world.advance(1)
    assert not occupancy(operator(world)).is_held
    assert not any(map(reported_operations, world._cluster.groups))


def test_a_gate_that_is_deployed_after_the_restore_takes_over() -> None:
    world = restored_without_gate()
    world.use([game()])
    assert answers(world) == CLOSED
    put(world, maintenance="")
    assert answers(world) == OPEN


def test_the_overdue_end_of_an_earlier_maintenance_does_not_open_the_game() -> None:
    world = TestWorld([game()], groups=2)
    put(world, maintenance="earlier")
    world.call_object("doors:doors", "game.doors.open_later")
    backup = world.backup()
    world.advance(300)
    put(world, maintenance=NOTICE)
    world.restore(backup)
    world.advance(5)
    assert answers(world) == CLOSED


def test_the_plan_says_that_an_open_game_returns_to_its_maintenance() -> None:
    world = TestWorld([game()])
    put(world, maintenance=NOTICE)
    backup = world.backup()
    closed = ledger(world)
    put(world, maintenance="")
    assert plan(closed, [*closed, *ledger(world)]).startswith("The game was CLOSED")
    assert plan(closed, closed) == plan(closed, [])
    world.restore(backup)
    assert answers(world) == CLOSED


def test_a_replay_does_not_count_as_a_closed_gate() -> None:
    shop = Shop()
    shop.cluster.groups[0].core.ledger.is_replaying = True
    shop.world.advance(2)
    assert shop.cluster.groups[0].stops.is_closed
    assert "CLOSED" not in plan([], ledger(shop.world))


@pytest.mark.parametrize(("until", "is_closed"), [(float("inf"), True), (90.0, False)])
def test_the_maintenance_of_release_0_8_0_counts(until: float, is_closed: bool) -> None:
    stops = {"at": 20.0, "maintenance": {"since": 10.0, "return_s": 70.0, "until": until}}
    later = [Image(STOPS_LOCAL, StoredStops.KIND, 1, pack_record(stops))]
    assert ("STAYS CLOSED" in plan([], later)) == is_closed


def test_the_plan_lists_the_payments_that_wait_since_an_earlier_restore() -> None:
    whole = Entry(key=1, at=1, source="/pay", reference="order-1", state="failed", is_repeated=True)
    step = Entry(key=2, at=2, source="/pay", reference="order-2", parked=(b"1",), is_repeated=True)
    text = plan([step.image(32)], [whole.image(16), step.image(32)])
    assert text.startswith("Payments that still wait")
    assert "order-1" in text
    assert "order-2" in text
