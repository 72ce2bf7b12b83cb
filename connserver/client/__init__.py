"""Client libraries: `Client` for asyncio applications and `SyncClient` for synchronous code.

`connserver.js`, in this directory, is the client for browsers and Node.js; it is built from
clients/javascript/src. `blocking` is a raw client for the command line, which shows messages unprocessed.

`Client` is the I/O shell around a state machine: `machine` manages connections, `session` holds the state
that outlives a connection, and each `room` holds the client's copy of one room. `worlds` builds on rooms.
"""

from __future__ import annotations

from connserver.client.effects import State
from connserver.client.events import (
    Change,
    ClientEvent,
    DirectEvent,
    Event,
    EventsLost,
    LoggedInAgain,
    Loss,
    RoomChange,
    RoomEvent,
    RoomGap,
    RoomLeft,
    RoomLost,
    RoomMessage,
    SharedChange,
    TurnedAway,
)
from connserver.client.pending import Pending
from connserver.client.room import Room
from connserver.client.shares import SharedState
from connserver.client.sync_room import SyncRoom
from connserver.client.worlds.entity import Entity
from connserver.client.worlds.sync import EntitySnapshot, SyncWorld
from connserver.client.worlds.tiles import WorldMap
from connserver.client.worlds.world import World
from connserver.errors import (
    ClientError,
    Refused,
    SessionClosed,
    SessionExpired,
    SessionKicked,
    SessionOver,
    SessionReplaced,
    Unreachable,
)
from connserver.protocol.world_state import TrackedEntity, WorldEvent

# Importing asyncio and websockets takes longer than all of `cs-cluster send`.
lazy from connserver.client.shell import Client
lazy from connserver.client.sync import SyncClient

__all__ = [
    "Change",
    "Client",
    "ClientError",
    "ClientEvent",
    "DirectEvent",
    "Entity",
    "EntitySnapshot",
    "Event",
    "EventsLost",
    "LoggedInAgain",
    "Loss",
    "Pending",
    "Refused",
    "Room",
    "RoomChange",
    "RoomEvent",
    "RoomGap",
    "RoomLeft",
    "RoomLost",
    "RoomMessage",
    "SessionClosed",
    "SessionExpired",
    "SessionKicked",
    "SessionOver",
    "SessionReplaced",
    "SharedChange",
    "SharedState",
    "State",
    "SyncClient",
    "SyncRoom",
    "SyncWorld",
    "TrackedEntity",
    "TurnedAway",
    "Unreachable",
    "World",
    "WorldEvent",
    "WorldMap",
]
