"""Reads the scripts that `deploy` sends to servers."""

from __future__ import annotations

from pathlib import Path


def script(name: str) -> str:
    """Read a script of this package. Line ends are converted, in case Git has changed them."""
    return (Path(__file__).parent / name).read_text(encoding="utf-8")
