"""What the scheduler tells about other processes."""

from __future__ import annotations

import os
import signal
import subprocess

import pytest

from connserver.system import cpu_wait, idle_cpu_s


@pytest.mark.linux("it reads /proc")
def test_a_suspended_process_is_recognized_and_an_exited_one_is_no_error() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        before = cpu_wait(process.pid)
        process.send_signal(signal.SIGSTOP)
        os.waitpid(process.pid, os.WUNTRACED)
        after = cpu_wait(process.pid)
        process.kill()
    assert (before[1], after[1]) == (False, True)
    assert cpu_wait(process.pid) == (0.0, False)
    assert idle_cpu_s() > 0
