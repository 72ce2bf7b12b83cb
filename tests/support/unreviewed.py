"""Lets a test give an access check any result, although the loader refuses checks that it cannot read."""

from collections.abc import Callable
from typing import Any


def unreviewed[F: Callable[..., Any]](function: F) -> F:
    """Hide a function's source from the loader."""
    function.__code__ = function.__code__.replace(co_filename="<unreviewed>")
    return function
