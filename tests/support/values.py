"""Strict comparison of decoded values."""

from __future__ import annotations

from connserver.protocol.model import pack


def exactly(state: object) -> object:
    """Return a form of the state in which 1, True and 1.0 differ, but the order of map keys is ignored."""
    if isinstance(state, dict):
        return {name: exactly(value) for name, value in state.items()}
    if isinstance(state, list):
        return [exactly(value) for value in state]
    return pack({"": state})
