"""The shell around the worker links of a gateway: sockets, timers and routes.

All requests of one event loop iteration for a worker are sent as one message. No request waits for a timer.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final, Protocol

import zmq

from connserver import telemetry
from connserver.cluster.codec import decode
from connserver.cluster.messages import OutputKind, RouteEntry
from connserver.cluster.route_feed import RouteFeed
from connserver.errors import WireError
from connserver.protocol.ids import Groups, object_id
from connserver.runtime.process import ProcessOptions
from connserver.runtime.timers import until_next_multiple
from connserver.transport.channels import Channel, connect
from connserver.transport.driver import open_context
from connserver.transport.sockets import SendResult
from gateway.distribution import Distribution
from gateway.gossip_link import GossipLink, GossipOwner
from gateway.link_effects import Connect, DeliverOutputs, Disconnect, LinkEffect, LinkOpened, Transmit
from gateway.routing import distribute
from gateway.worker_link import HEARTBEAT_S, IDLE_HEARTBEAT_S, WorkerLink

TICK_S: Final = 0.1
"""Interval of `WorkerLink.tick` while messages are in flight."""

OPENING_TICK_S: Final = 0.003
"""Tick interval while a link is being opened, and clients are waiting for it."""

GONE_DELAY_S: Final = 0.01
"""How long the notice of a closed connection can wait for other messages to its worker. No client waits for
it."""

EXPIRE_S: Final = 0.5
"""Interval at which unanswered requests are expired and the routes of missing groups are requested."""

log = telemetry.get_logger(__name__)
limited_log = telemetry.RateLimited(log, per_s=1.0, burst=20)


class LinksOwner(GossipOwner, Protocol):
    """The gateway, as its worker links use it."""

    def links_changed(self) -> None:
        """A link was opened or closed."""

    def link_lost(self, group: int) -> None:
        """The group's link was closed, and nothing more will arrive on it."""

    def update_groups(self, groups: Groups) -> None:
        """A worker has reported the cluster's groups."""


class WorkerLinks:
    """The sockets and timers of all worker links. `links` has one link per group, and `boot` identifies this
    run of the gateway.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        options: ProcessOptions,
        boot: int,
        links: list[WorkerLink],
        distribution: Distribution,
        owner: LinksOwner,
    ) -> None:
        self._loop = loop
        self._links = links
        self._distribution = distribution
        self._owner = owner
        self._context = open_context(loop, options.config.cluster_secret_file)
        self._identity = f"gateway:{options.name}:{boot:x}"
        self._channels: dict[int, Channel] = {}
        self._unsent_openings: dict[int, bytes] = {}
        """By group: the encoded `OpenStream` that its channel has not accepted yet."""
        self._last_missing: list[int] = []
        self._expire_at = loop.time()
        self._to_flush: set[int] = set()
        self._later: dict[int, asyncio.TimerHandle] = {}
        """The timers of `flush_later`, by group."""
        self._is_idle = False
        """Whether the next tick is as late as the next heartbeat. Sending brings it forward."""
        self._feed = RouteFeed(
            loop,
            self._context,
            options.config,
            options.locations,
            options.name,
            f"{self._identity}:routes".encode(),
            self._routed,
        )
        self._feed.listen()
        self._gossip = GossipLink(loop, self._context, options, self._identity.encode(), owner)
        self._timer = loop.call_later(OPENING_TICK_S, self._tick)

    def close(self) -> None:
        """Close all sockets."""
        self._timer.cancel()
        for timer in self._later.values():
            timer.cancel()
        self._gossip.close()
        self._feed.close()
        for channel in self._channels.values():
            channel.close()
        self._context.term()

    def request_configuration(self) -> None:
        """Request a node's configuration, which is passed to the owner when it arrives."""
        self._gossip.request_configuration()

    # --- for clients ------------------------------------------------------------------------------------

    def flush_soon(self, group: int) -> None:
        """Send what was added to the link of this group at the end of the loop turn."""
        if not self._to_flush:
            self._loop.call_soon(self._send_batches)
        self._to_flush.add(group)

    def flush_later(self, group: int) -> None:
        """Send what was added to the link of this group within GONE_DELAY_S."""
        if group not in self._later:
            self._later[group] = self._loop.call_later(GONE_DELAY_S, self._flush_delayed, group)

    def _flush_delayed(self, group: int) -> None:
        del self._later[group]
        self.flush_soon(group)

    @property
    def missing(self) -> list[int]:
        """The groups that have no worker or are unreachable."""
        now = self._loop.time()
        return [link.group for link in self._links if link.is_missing(now)]

    @property
    def settled(self) -> bool:
        """Whether all workers have acknowledged everything."""
        return all(link.settled for link in self._links)

    def _links_changed(self) -> None:
        self._owner.links_changed()
        missing = self.missing
        if missing != self._last_missing:
            self._last_missing = missing
            self._gossip.report_soon()

    def _send_batches(self) -> None:
        now = self._loop.time()
        groups, self._to_flush = self._to_flush, set()
        for group in groups:
            link = self._links[group]
            self._perform(link.flush(now))
            if link.unflushed:
                self.flush_soon(group)
        if self._is_idle:
            self._tick_in(TICK_S)

    def follow(self, groups: Groups) -> None:
        """After a split, create links for the new groups and move each connection to its session's group."""
        now = self._loop.time()
        for new in range(len(self._links), len(groups)):
            former = Groups(groups.firsts[:new]).of(object_id(groups.firsts[new], 0))
            self._links.append(self._links[former].for_new_group(new, now))
            entry = self._feed.entry(new)
            if entry is not None:
                self._perform(self._links[new].set_route(entry, now))
        for group in distribute(self._links, groups):
            self.flush_soon(group)

    # --- effects ----------------------------------------------------------------------------------------

    def _perform(self, effects: list[LinkEffect]) -> None:
        for effect in effects:
            match effect:  # the frequent ones first
                case Transmit():
                    channel = self._channels.get(effect.group)
                    if channel is not None:
                        # if it cannot be sent now, the stream sends it again later
                        channel.send(effect.data)
                case DeliverOutputs():
                    link = self._links[effect.group]
                    self._distribution.outputs(link, effect.outputs)
                    if OutputKind.CONFIRM in effect.outputs.kinds:
                        self.flush_soon(effect.group)
                case Connect():
                    self._connect(effect)
                case Disconnect():
                    self._disconnect(effect.group)
                    self._tick_in(OPENING_TICK_S)
                case LinkOpened():
                    log.info("link.opened", group=effect.group)
                    self._unsent_openings.pop(effect.group, None)
                    if effect.groups:
                        self._owner.update_groups(Groups(effect.groups))
                    self.flush_soon(effect.group)
                    self._links_changed()

    def _connect(self, effect: Connect) -> None:
        self._disconnect(effect.group)
        # the same identity for all attempts, so that the worker uses only the newest connection
        identity, receive = self._identity.encode(), partial(self._from_worker, effect.group, effect.attempt)
        hears = partial(self._on_chunk, effect.group, effect.attempt)
        try:
            channel = connect(
                self._loop, self._context, identity, effect.endpoint, receive, self._send_openings, hears
            )
        except zmq.ZMQError as error:
            limited_log.error(
                "link.bad_endpoint", group=effect.group, endpoint=effect.endpoint, reason=str(error)
            )
            return
        self._channels[effect.group] = channel
        self._unsent_openings[effect.group] = effect.opening
        self._send_openings()
        self._tick_in(OPENING_TICK_S)

    def _disconnect(self, group: int) -> None:
        self._unsent_openings.pop(group, None)
        channel = self._channels.pop(group, None)
        if channel is not None:
            channel.close()
            self._owner.link_lost(group)
            self._links_changed()

    def _send_openings(self) -> None:
        for group, opening in list(self._unsent_openings.items()):
            if self._channels[group].send(opening) is SendResult.YES:
                del self._unsent_openings[group]

    # --- receiving --------------------------------------------------------------------------------------

    def _from_worker(self, group: int, attempt: int, payload: bytes) -> None:
        try:
            message = decode(payload)
        except WireError as error:
            limited_log.error("link.unreadable", group=group, reason=str(error))
            return
        link = self._links[group]
        if link.attempt == attempt:
            self._perform(link.receive(message, self._loop.time()))

    def _on_chunk(self, group: int, attempt: int) -> None:
        if self._links[group].attempt == attempt:
            self._links[group].hears(self._loop.time())

    def _routed(self, entries: list[RouteEntry]) -> None:
        now = self._loop.time()
        for entry in entries:
            log.info("group.routed", group=entry.group, state=entry.state, at=entry.node, view=entry.view)
            if entry.group < len(self._links):  # otherwise no worker has reported this new group yet
                self._perform(self._links[entry.group].set_route(entry, now))

    # --- deadlines and timers ---------------------------------------------------------------------------

    def _tick(self) -> None:
        now = self._loop.time()
        expire = now >= self._expire_at
        if expire:
            self._expire_at = now + EXPIRE_S
            if self.missing:
                self._feed.ask()
        self._send_openings()
        has_clients = any(link.bindings for link in self._links)
        for link in self._links:
            self._perform(link.tick(now, has_clients=has_clients))
            if expire:
                for binding, requests in link.expire(now):
                    self._distribution.expired(binding, requests, link.unavailable_error())
        if any(link.opening for link in self._links):
            if self.missing != self._last_missing:
                self._links_changed()  # a link was opening for too long
            # A tick visits every link, which is worth doing often only while clients wait.
            self._tick_in(OPENING_TICK_S if has_clients else min(OPENING_TICK_S * len(self._links), TICK_S))
        elif all(link.is_idle for link in self._links):
            self._tick_in(until_next_multiple(now, HEARTBEAT_S if has_clients else IDLE_HEARTBEAT_S))
            self._is_idle = True
        else:
            self._tick_in(TICK_S)

    def _tick_in(self, wait: float) -> None:
        self._is_idle = False
        self._timer.cancel()
        self._timer = self._loop.call_later(wait, self._tick)
