"""The swarm's game. Each module has the handlers for the feature of the same name in `../features`."""

from . import community, guilds, live, migrations, payments, promises, realm, rooms, trades, updates  # noqa: F401
from .ledger import plugin  # noqa: F401
