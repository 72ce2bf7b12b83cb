"""What scripts/bench/world measures on a running cluster. Each scenario returns figures by their names."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from math import inf, nan
from statistics import median
from typing import Any, TypeVar

import psutil
from realm.bots import INPUT_PERIOD_S, OBSERVERS, TIMEOUT_S, Bots, Call, clock
from realm.builders import Builders
from realm.hunters import Hunters
from realm.latency import NEAREST, move_latencies
from realm.results import Figures

from connserver.admin.client import Admin
from connserver.admin.drill.run import kill_process
from connserver.admin.drill.targets import KillTarget, choose_victim, health_problem
from connserver.cluster.admin_api.objects import ListObjects
from connserver.cluster.admin_api.status import GetStatus, Status
from connserver.devtools.bench.cost import KINDS, ServerProcesses, of_cluster
from connserver.protocol.ids import named_id

T = TypeVar("T")

WARM_UP_S = 3.0
MIN_WATCH_S, MAX_WATCH_S = 2.0, 12.0
"""How long a failover is watched."""
TRADES_PER_S, LOGINS_PER_S = 20, 5
PURSE = 100
PRIMARY_CORES = "Cores: primary of group 0"


def quantiles_ms(name: str, seconds: Iterable[float], **shares: float) -> Figures:
    """Return the median and other quantiles of durations."""
    ordered = sorted(seconds) or [nan]
    return {
        f"{name}, {label}, ms": 1000 * ordered[min(int(share * len(ordered)), len(ordered) - 1)]
        for label, share in {"p50": 0.5, **shares}.items()
    }


class Scenarios:
    """The bots keep playing throughout. `hunters` is None if they play the template."""

    def __init__(self, admin: Admin, bots: Bots, hunters: Hunters | None, seconds: float) -> None:
        self._admin = admin
        self._bots = bots
        self._hunters = hunters
        self._seconds = seconds
        self._groups = admin.groups

    def in_background(self, work: Callable[[], T], patience_s: float = 2.0) -> T:
        """Return the result of work that would block the bots."""
        with ThreadPoolExecutor() as pool:
            future = pool.submit(work)
            self._bots.finish(future.done, patience_s)
            return future.result()

    def _status(self) -> Status:
        return self.in_background(lambda: self._admin.call(GetStatus()))

    def _group_of(self, zone: str) -> int:
        return self._groups.of(named_id("room", zone))

    # --- steady play ---

    def play(self) -> Figures:
        """Measure after a warm-up."""
        self._bots.play(INPUT_PERIOD_S)
        self._ask_workers("realm.forget")
        self._bots.play(WARM_UP_S - INPUT_PERIOD_S)
        since = clock()
        figures, reports = self._measure()
        figures |= self._monsters(reports)
        return (
            figures | self._building(self._hunters, since) if isinstance(self._hunters, Builders) else figures
        )

    def _building(self, builders: Builders, since: float) -> Figures:
        bots, ratios, memory = self._bots, [], Counter[str]()
        bots.play(1.0)
        for bot in bots.all[:OBSERVERS]:
            race = bots.call(bot, "realm.race")
            bots.finish(lambda race=race: bool(race.reply))
            ratios.append(race.reply["built"] / race.reply["fixed"])
        for process in self._status().processes:
            if process.pid and process.role in KINDS and process.role != "storage":
                memory[process.node] += psutil.Process(process.pid).memory_info().rss
        return {
            **quantiles_ms(
                "Changed tile visible", builders.latencies(since, since + self._seconds), p99=0.99
            ),
            "Cost of a path, relative to a fixed map": median(ratios),
            "Memory of the largest node, MB": max(memory.values()) / 1e6,
        }

    def _measure(self) -> tuple[Figures, list[Call]]:
        """Return the figures, and the workers' reports from before and after."""
        bots, status = self._bots, self._status()
        servers = of_cluster(status.processes)
        primary = ServerProcesses({pid: "primary" for _, pid in choose_victim(status, "worker", 0).processes})

        def totals() -> Counter[str]:
            own = {"bots": time.process_time(), "gold": bots.gold_gained}
            return Counter(servers.seconds() | primary.seconds() | own)

        reports, before, recording = self._ask_workers("realm.report"), totals(), bots.record()
        bots.play(self._seconds)
        used, until = totals() - before, bots.record().since
        reports += self._ask_workers("realm.report")
        took, after = until - recording.since, self._status()
        near, nearest = self.in_background(lambda: move_latencies(bots.all, recording, until))
        frames = [recording.frames[bot] / took for bot in bots.all]
        sizes = [recording.bytes[bot] / took / 1000 for bot in bots.all]
        return {
            "Cores: all servers": sum(used[kind] for kind in KINDS) / took,
            **{f"Cores: {kind}": used[kind] / took for kind in (*KINDS, "bots")},
            PRIMARY_CORES: used["primary"] / took,
            **quantiles_ms("Move visible to others", near, p99=0.99),
            **quantiles_ms(f"Move of the nearest {NEAREST} visible", nearest, p99=0.99),
            "Inputs acknowledged per player and second": recording.acknowledged / took / len(frames),
            "Frames per player and second, mean": sum(frames) / len(frames),
            "Frames per player and second, least": min(frames),
            "Frames per second and core": sum(frames) * took / sum(used[kind] for kind in KINDS),
            "kB per player and second, mean": sum(sizes) / len(sizes),
            "kB per player and second, most": max(sizes),
            "Gold looted per second": used["gold"] / took,
            "Unplanned view changes": _count_views(after) - _count_views(status),
            "Alerts": "; ".join(f"`{alert.name}`: {alert.text}" for alert in after.alerts),
        }, reports

    def _ask_workers(self, method: str) -> list[Call]:
        by_zone = {bot.zone: bot for bot in self._bots.all if bot.zone and self._hunters}
        by_group = {self._group_of(zone): bot for zone, bot in by_zone.items()}
        return [self._bots.call(bot, method) for bot in by_group.values()]

    def _monsters(self, reports: list[Call]) -> Figures:
        self._bots.finish(lambda: all(call.reply for call in reports), 1.0)
        rows = self.in_background(lambda: list(self._admin.rows(ListObjects(kind="monster", limit=250))))
        alive = {f"{row.fields['entity_id']} {row.fields.get('epoch', 0)}" for row in rows}
        figures: Figures = {"Monsters alive": len(alive)}
        return figures | think_figures([call.reply for call in reports], alive) if reports else figures

    # --- overload ---

    def overload(self, cores: float, factor: float) -> Figures:
        """Make actions so heavy that group 0's primary, which uses `cores`, would need `factor` cores."""
        bots, hunters = self._bots, self._hunters
        assert hunters is not None
        zones = [bot.zone for bot in bots.all if self._group_of(bot.zone) == 0]
        hunters.heavy_zones = set(zones)
        hunters.toil_s = max(factor - cores, 0) * 2 * INPUT_PERIOD_S / max(len(zones), 1)
        bots.play(WARM_UP_S)
        with (
            self._repeat(LOGINS_PER_S, bots.log_in) as guests,
            self._repeat(TRADES_PER_S, self._trade) as trades,
        ):
            figures, reports = self._measure()
        bots.play_until(lambda: all(bot.zone for bot in guests) and all(c.reply for c in trades), WARM_UP_S)
        figures["Extra CPU time per action, ms"] = hunters.toil_s * 1000
        figures["Cores needed per core obtained"] = factor / max(float(figures[PRIMARY_CORES]), 0.01)
        logins = [bot.joined_at - bot.created_at for bot in guests]
        figures |= quantiles_ms("Login until the first frame", logins, max=1) | _trade_figures(trades)
        hunters.heavy_zones = ()
        return figures | self._monsters(reports)

    @contextmanager
    def _repeat(self, per_s: float, action: Callable[[], T]) -> Iterator[list[T]]:
        results, is_active = list[T](), True

        def run(_: float) -> float | None:
            if not is_active:
                return None
            results.append(action())
            return self._bots.random.uniform(0.5, 1.5) / per_s  # at all phases of a tick

        self._bots.schedule(0, run)
        yield results
        is_active = False

    def _trade(self) -> Call:
        giver, taker = self._bots.random.sample(self._bots.all, 2)
        return self._bots.call(giver, "realm.give", to=taker.avatar)

    # --- failures ---

    def kill(self, target: KillTarget) -> Figures:
        """Kill the primary of group 0, or its whole node, while players trade. Exits if gold is lost."""
        bots = self._bots
        with self._repeat(TRADES_PER_S, self._trade) as trades:
            bots.play(bots.random.uniform(1.0, 1.1))  # until any phase of a tick
            status = self.in_background(self._await_health)
            victim = choose_victim(status, target, 0)
            hit = [bot for bot in bots.all if self._group_of(bot.zone) in victim.groups]
            for name, pid in victim.processes:
                if not kill_process(name, pid) and target == "worker":
                    raise SystemExit(f"{name} had already exited; run the benchmark again")
            time.sleep(0.001)  # the time in its last frame may have been rounded up
            recording = bots.record(awaits_acks=True)
            bots.play(MIN_WATCH_S)
            has_recovered = bots.play_until(
                lambda: len(recording.first_ack) == len(bots.all), MAX_WATCH_S - MIN_WATCH_S
            )
        frames, acks = (
            {bot: times.get(bot, inf) - recording.since for bot in bots.all}
            for times in (recording.first_frame, recording.first_ack)
        )
        # The new backup's recovery can disturb players too.
        after = self.in_background(self._await_health, MAX_WATCH_S if has_recovered else 0)
        self._check_gold(trades)
        bots.record()
        return {
            "Players in the failed groups": len(hit),
            "Sessions resumed": recording.resumed,
            **quantiles_ms("Until frames, in the failed groups", map(frames.__getitem__, hit)),
            **quantiles_ms("Until frames, all players", frames.values(), p99=0.99, max=1),
            **quantiles_ms("Until a new input is acknowledged", acks.values(), p99=0.99, max=1),
            "Longest silence until all replicas are ready, ms": recording.longest_silence * 1000,
            **_trade_figures(trades),
            "View changes": _count_views(after) - _count_views(status),
            "Gold": "conserved",
        }

    def _await_health(self) -> Status:
        deadline = clock() + TIMEOUT_S
        while problem := health_problem(status := self._admin.call(GetStatus())):
            if clock() > deadline:
                raise SystemExit(f"the cluster has not recovered: {problem}")
            time.sleep(0.3)
        return status

    def _check_gold(self, trades: list[Call]) -> None:
        bots = self._bots

        def surplus() -> int:
            return sum(bot.own[2] - PURSE for bot in bots.all)

        if not bots.finish(lambda: all(call.reply for call in trades)):
            raise SystemExit(f"{sum(not call.reply for call in trades)} trades were never answered")
        if not bots.finish(lambda: not surplus()) or bots.gold_lost:
            raise SystemExit(f"gold is not conserved: {surplus():+} in purses, {-bots.gold_lost:+} in bags")


def think_figures(reports: list[dict[str, Any]], alive: set[str]) -> Figures:
    """Compare each worker's first and last report. Monsters that still wait count with their wait so far."""
    per_s, ticks = 0.0, Counter[int]()
    for worker in {report.get("worker") for report in reports}:
        first, *later = (report for report in reports if report.get("worker") == worker)
        if worker is None or not later:
            return {}  # a worker was replaced meanwhile, or has not answered
        last = later[-1]
        per_s += (last["thoughts"] - first["thoughts"]) / (last["at"] - first["at"])
        ticks += Counter(dict(last["lateness"])) - Counter(dict(first["lateness"]))
        ticks.update(late for monster, late in last["waiting"] if monster in alive)
    lateness = [max(late, 0) / 10 for late in ticks.elements()]
    return {"Thoughts per second": per_s, **quantiles_ms("Thoughts late by", lateness, p99=0.99)}


def _trade_figures(trades: list[Call]) -> Figures:
    times = [call.answered_at - call.sent_at if call.reply.get("status") == 0 else inf for call in trades]
    return quantiles_ms("Trade", times, max=1)


def _count_views(status: Status) -> int:
    return sum(group.view for group in status.groups)
