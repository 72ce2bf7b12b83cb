"""Loads all known bugs. `scripts/simulate --mutations` must detect each of them."""

from tests.simulation import (
    mutations_of_leases,
    mutations_of_logs,
    mutations_of_reconfiguration,
    mutations_of_recovery,
    mutations_of_upgrades,
    mutations_of_workers,
)
from tests.simulation.mutation_table import MUTATIONS, Mutation, inject_bug

ENTERED = (
    mutations_of_leases,
    mutations_of_logs,
    mutations_of_recovery,
    mutations_of_reconfiguration,
    mutations_of_upgrades,
    mutations_of_workers,
)
"""The modules that fill the table when they are imported."""

__all__ = ["ENTERED", "MUTATIONS", "Mutation", "inject_bug"]
