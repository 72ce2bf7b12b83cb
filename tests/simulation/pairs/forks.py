"""Gives each case a copy of the prepared cluster, by forking."""

from __future__ import annotations

import gc
import os
import random
import signal
import traceback
from collections.abc import Callable

from msgspec import json

from tests.simulation.pairs.cases import Outcome

CPU_LIMIT_S = 60


def in_child(run: Callable[[], Outcome]) -> Outcome:
    """Call a function in a copy of this process. A child that crashes or spins has failed."""
    reader, writer = os.pipe()
    random_state = random.getstate()
    pid = os.fork()
    if pid == 0:
        try:
            os.close(reader)
            random.setstate(random_state)  # a fork seeds it again
            gc.disable()  # a collection would copy all pages
            signal.setitimer(signal.ITIMER_PROF, CPU_LIMIT_S)
            with os.fdopen(writer, "wb") as pipe:
                pipe.write(json.encode(run()))
            os._exit(0)
        except Exception:
            traceback.print_exc()
        finally:
            os._exit(1)
    os.close(writer)
    with os.fdopen(reader, "rb") as pipe:
        report = pipe.read()
    status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    if status or not report:
        return Outcome(error=f"the process of the case has crashed with status {status}")
    return json.decode(report, type=Outcome)
