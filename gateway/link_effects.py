"""The effects of a worker link, which `WorkerLinks` performs on its sockets."""

from __future__ import annotations

from typing import TypeAlias

from msgspec import Struct

from connserver.cluster.messages import Outputs


class Connect(Struct, frozen=True):
    """Connect a new socket to the worker and send `opening`, repeatedly until the socket accepts it."""

    group: int
    attempt: int
    endpoint: str
    opening: bytes


class Disconnect(Struct, frozen=True):
    """Close the socket to the worker."""

    group: int


class Transmit(Struct, frozen=True):
    """Send these bytes to the worker now."""

    group: int
    data: bytes


class LinkOpened(Struct, frozen=True):
    """The worker has opened the streams: flush, and let waiting clients continue. `groups`: see
    `StreamOpened`."""

    group: int
    groups: tuple[int, ...] = ()


class DeliverOutputs(Struct, frozen=True):
    """The next outputs of the worker, in order."""

    group: int
    outputs: Outputs


LinkEffect: TypeAlias = Connect | Disconnect | Transmit | LinkOpened | DeliverOutputs
