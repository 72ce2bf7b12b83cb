"""Every bug that is put back into the core; `scripts/simulate --mutations` must catch each of them."""

from tests.simulation import (
    mutations_of_leases,
    mutations_of_logs,
    mutations_of_reconfiguration,
    mutations_of_recovery,
    mutations_of_upgrades,
    mutations_of_workers,
)
from tests.simulation.mutation_table import MUTATIONS, Mutation, put_back

ENTERED = (
    mutations_of_leases,
    mutations_of_logs,
    mutations_of_recovery,
    mutations_of_reconfiguration,
    mutations_of_upgrades,
    mutations_of_workers,
)
"""Importing them has filled the table."""

__all__ = ["ENTERED", "MUTATIONS", "Mutation", "put_back"]
