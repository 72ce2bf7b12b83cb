"""`TestWorld`, an in-memory cluster with a fake clock for testing plugins.

It runs the real worker code: transactions, handlers, sessions, rooms, and exactly-once calls between
partition groups. Only the processes and sockets are left out. Time moves only when the test advances it.
"""

from connserver.plugin.http_answers import HttpAnswer
from partition.objects.tracking import converters
from partition.testing import own_imports
from partition.testing.client import Client
from partition.testing.steps import Step
from partition.testing.world import TestWorld
from partition.testing.world_view import WorldView

__all__ = ["Client", "HttpAnswer", "Step", "TestWorld", "WorldView"]

own_imports.install()
converters.install()
