"""The features that an operating system lacks, and what to do instead."""

from __future__ import annotations

from typing import Final, Literal, TypeAlias

from connserver.system.platform import LINUX, WINDOWS

__all__ = ["why_unsupported"]

Feature: TypeAlias = Literal["bench", "domain", "joining", "native", "profile", "service", "upgrade"]

_NEEDS_LINUX: Final[dict[Feature, str]] = {
    # Only Linux spreads connections over the processes that share a port.
    "domain": '`domain` needs Linux; to run the game on this machine, write domain = "" into local.toml',
    # The loader reads ELF files, and the flags are those of GNU linkers.
    "native": "plugins in C++ need Linux; run the cluster in a container or virtual machine",
    "service": "`service` needs Linux; to run the cluster in the background, use `cs-cluster up --detach`",
}
_NOT_ON_WINDOWS: Final[dict[Feature, str]] = {
    "bench": "`bench` is not supported on Windows; measure on Linux, where the game will run",
    "joining": "a cluster of several machines is not supported on Windows; run it on Linux",
    "profile": "`profile` is not supported on Windows; measure on Linux, where the game will run",
    "upgrade": "a rolling upgrade is not supported on Windows; run `cs-cluster down`, and start this version",
}


def why_unsupported(feature: Feature) -> str:
    """One sentence for the user if this system lacks the feature, else ""."""
    if WINDOWS and feature in _NOT_ON_WINDOWS:
        return _NOT_ON_WINDOWS[feature]
    return "" if LINUX else _NEEDS_LINUX.get(feature, "")
