"""Measures work in executed lines, which unlike time do not depend on the machine."""

import sys
from collections.abc import Callable
from types import FrameType
from typing import Any


def count_lines(action: Callable[[], object], ignored: tuple[str, ...] = ()) -> int:
    """Count the lines that run in the package `partition`, except in the `ignored` files."""
    lines = 0

    def trace(frame: FrameType, event: str, argument: object) -> Any:
        nonlocal lines
        if "/partition/" not in (file := frame.f_code.co_filename) or file.endswith(ignored):
            return None
        lines += 1
        return trace

    former = sys.gettrace()
    sys.settrace(trace)
    try:
        action()
    finally:
        sys.settrace(former)
    return lines
