"""Strict comparison of decoded values."""

from __future__ import annotations

from connserver.protocol.model import pack


def exactly(state: object) -> object:
    """The state in a form in which 1, True and 1.0 differ, and the order of a map does not count."""
    if isinstance(state, dict):
        return {name: exactly(value) for name, value in state.items()}
    if isinstance(state, list):
        return [exactly(value) for value in state]
    return pack({"": state})
