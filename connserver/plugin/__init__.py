"""The plugin API: decorators that declare object kinds and handlers, and the context passed to handlers.

Plugins import these names from `connserver`. This package defines only the interface; the `partition` package
runs the handlers.
"""

from connserver.plugin.context import Bot, Context, Log, Objects, Room, Timer, Topology
from connserver.plugin.http import HttpRequest, HttpResponse
from connserver.plugin.name_keys import name_key
from connserver.plugin.registry import Plugin
from connserver.plugin.results import Login, Reply, Result
from connserver.plugin.rooms import Member, RoomObject, every, method, shared
from connserver.plugin.secrets import secret
from connserver.plugin.state import GameState
from connserver.protocol.annotations import Bounds
from connserver.protocol.objects import Counted, Object, sensitive, transient
from connserver.protocol.pages import Page
from connserver.protocol.references import Ref

__all__ = [
    "Bot",
    "Bounds",
    "Context",
    "Counted",
    "GameState",
    "HttpRequest",
    "HttpResponse",
    "Log",
    "Login",
    "Member",
    "Object",
    "Objects",
    "Page",
    "Plugin",
    "Ref",
    "Reply",
    "Result",
    "Room",
    "RoomObject",
    "Timer",
    "Topology",
    "every",
    "method",
    "name_key",
    "secret",
    "sensitive",
    "shared",
    "transient",
]
