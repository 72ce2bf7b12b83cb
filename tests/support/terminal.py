"""Programs that tests start in a terminal of their own."""

from __future__ import annotations

import fcntl
import os
import signal
import termios


def take_terminal() -> None:
    """For `preexec_fn`: the terminal at standard input becomes that of the process, and its end is noticed.

    If `nohup` has started the tests, the process would else ignore SIGHUP, too.
    """
    os.setsid()
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
