"""All that the tools may import from the gateway: its certificate and its entry point."""

from __future__ import annotations

from collections.abc import Callable

from gateway.certificate import Certificate, server_context
lazy from connserver.runtime.process import ProcessOptions

__all__ = ["Certificate", "load_main", "server_context"]


def load_main() -> Callable[[ProcessOptions], int]:
    """Import the whole gateway, which is slow, and return the function that runs it."""
    from gateway.server import main

    return main
