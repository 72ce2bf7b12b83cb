"""A process counts as busy before it is saturated, and that state does not flap."""

import asyncio
import ctypes
import threading
import time
from contextlib import closing
from itertools import groupby
from types import SimpleNamespace

import pytest

from connserver.runtime.utilization import Utilization
from connserver.system.event_loop import busy_clock, new_event_loop


class Process:
    def __init__(self):
        self.now = self.busy_s = 0.0
        self.utilization = Utilization(lambda: self.busy_s, self.now)

    def work(self, share, seconds=1):
        self.now += seconds
        self.busy_s += share * seconds
        self.utilization.sample(self.now)
        return self.utilization


@pytest.mark.parametrize(
    ("shares", "states"),
    [
        ([0.65] * 300, [False]),
        ([0.75] * 30, [False, True]),
        (([1.0] * 10 + [0.1] * 20) * 10, [False]),
        (([0.75] * 60 + [0.6] * 60) * 5, [False, True]),
        (([1.0] * 30 + [0.0] * 20) * 10, [False, True]),
        ([1.0] * 30 + [0.4] * 40, [False, True, False]),
    ],
    ids=["headroom", "not yet saturated", "bursts", "around the limit", "breaks", "relief"],
)
def test_only_lasting_load_changes_the_state(shares, states):
    process = Process()
    assert [state for state, _ in groupby(process.work(share).is_busy for share in shares)] == states


def test_a_breakpoint_is_no_load():
    assert not Process().work(1.0, seconds=600).is_busy


def test_noise_does_not_change_the_report_of_an_idle_process():
    process = Process()
    assert {process.work(share).percent for share in ([0.001] * 9 + [0.012] * 9) * 3} == {0}


@pytest.mark.linux("other builds of uvloop may hide the idle time")
def test_the_clock_counts_blocking_calls_but_not_the_wait_for_events():
    async def measure():
        clock = busy_clock(asyncio.get_running_loop())
        began, before = time.monotonic(), clock()
        threading.Event().wait(0.05)
        for _ in range(10):
            await asyncio.sleep(0.01)
        return clock() - before, time.monotonic() - began

    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        busy_s, elapsed_s = runner.run(measure())
    assert 0.05 <= busy_s <= elapsed_s - 0.005


@pytest.mark.linux("other builds of uvloop may hide the idle time")
def test_the_clock_reads_idle_times_beyond_32_bits(monkeypatch):
    one_hour_ns = ctypes.CFUNCTYPE(ctypes.c_uint64, ctypes.c_void_p)(lambda loop: 3_600 * 10**9)
    # ctypes assumes that a library's function returns an int.
    exported = ctypes.cast(one_hour_ns, ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p))
    libuv = SimpleNamespace(uv_loop_configure=lambda loop, option: 0, uv_metrics_idle_time=exported)
    monkeypatch.setattr(ctypes, "PyDLL", lambda path: libuv)
    with closing(new_event_loop()) as loop:
        assert busy_clock(loop)() <= time.monotonic() - 3_600


def test_a_sample_returns_the_time_that_it_covers():
    utilization = Process().utilization
    assert utilization.sample(2.0) == 2.0
    assert utilization.sample(2.0) == 0.0
