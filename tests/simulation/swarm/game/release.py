"""Which version of the game this is. `tests.simulation.swarm.releases` replaces this file in each copy."""

VERSION = "1"
EDITS: tuple[str, ...] = ()
