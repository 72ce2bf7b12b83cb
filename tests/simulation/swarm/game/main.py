"""The swarm's game. Each module has the handlers for the feature of the same name in `../features`."""
# ruff: noqa: F401

from . import (
    community,
    guilds,
    live,
    maintenance,
    migrations,
    payments,
    promises,
    queues,
    realm,
    relays,
    rooms,
    scores,
    sieges,
    trades,
    updates,
    villages,
)
from .ledger import plugin
