"""Starts a gateway where the supervisor cannot fork: `python -P -m gateway`, with its options on standard
input."""

from connserver.runtime.process import run_spawned
from gateway.server import main

if __name__ == "__main__":
    run_spawned(main)
