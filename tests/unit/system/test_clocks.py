"""Clocks and alarms."""

import signal
import subprocess
import sys
import threading
import time

import pytest

from connserver import system
from partition.kernel.handlers.deadline import Deadline, HandlerTimeout


def test_processes_share_the_boot_id_and_the_boot_clock():
    code = "from connserver import system; print(system.boot_id(), system.boot_clock_ns())"
    before = system.boot_clock_ns()
    boot, now = (
        subprocess.check_output([sys.executable, "-c", code], stdin=subprocess.DEVNULL).decode().split()
    )
    assert boot == system.boot_id() and len(boot) <= 36
    assert before < int(now) < system.boot_clock_ns()


def spin():
    while True:
        pass


@pytest.mark.parametrize(
    "handler",
    [
        spin,
        lambda: time.sleep(3600),
        pytest.param(
            lambda: (threading.Event().wait(1), time.sleep(0)), marks=pytest.mark.windows("waits miss alarms")
        ),
    ],
)
def test_a_handler_times_out(handler):
    started, on_interrupt = time.monotonic(), signal.getsignal(signal.SIGINT)

    def is_overdue():
        if deadline.charge(started, time.monotonic()) < 0.05:
            return False
        deadline.close()  # like a worker once its handler has ended, or the next alarm could hit `__exit__`
        return True

    deadline = Deadline(0.05, is_overdue)
    with pytest.raises(HandlerTimeout), deadline:
        handler()
    assert signal.getsignal(signal.SIGINT) is on_interrupt
