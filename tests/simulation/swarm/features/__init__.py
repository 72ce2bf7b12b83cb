"""The features of the swarm. Their oracles run in this order, so the general and cheap ones come first."""

from tests.simulation.swarm.features.access import Access
from tests.simulation.swarm.features.backups import Backups
from tests.simulation.swarm.features.books import Books
from tests.simulation.swarm.features.community import Community
from tests.simulation.swarm.features.faults import Disks, Network, Nodes
from tests.simulation.swarm.features.guilds import Guilds
from tests.simulation.swarm.features.handlers import Handlers
from tests.simulation.swarm.features.line import Line
from tests.simulation.swarm.features.live import Live
from tests.simulation.swarm.features.maintenance import Maintenance
from tests.simulation.swarm.features.operations import Operations
from tests.simulation.swarm.features.orders import Orders
from tests.simulation.swarm.features.payments import Payments
from tests.simulation.swarm.features.promises import Promises
from tests.simulation.swarm.features.queues import Queues
from tests.simulation.swarm.features.realm import Realm
from tests.simulation.swarm.features.relays import Relays
from tests.simulation.swarm.features.rooms import Rooms
from tests.simulation.swarm.features.scores import Scores
from tests.simulation.swarm.features.sessions import Sessions
from tests.simulation.swarm.features.sieges import Sieges
from tests.simulation.swarm.features.trades import Trades
from tests.simulation.swarm.features.undo import Undo
from tests.simulation.swarm.features.updates import Updates
from tests.simulation.swarm.features.villages import Villages

FEATURES = (
    Sessions,
    Books,
    Nodes,
    Disks,
    Network,
    Handlers,
    Trades,
    Promises,
    Queues,
    Payments,
    Live,
    Maintenance,
    Line,
    Realm,
    Operations,
    Updates,
    Community,
    Rooms,
    Relays,
    Guilds,
    Villages,
    Sieges,
    Undo,
    Scores,
)

RESTORE_FEATURES = (Access, Backups, Orders)
"""These have steps only in plans with restores."""

AUDITED_AFTER_RESTORES = (Backups, Sessions, Books, Nodes, Payments, Operations, Orders, Access)
"""The oracles of the others expect work that a restore takes back."""
