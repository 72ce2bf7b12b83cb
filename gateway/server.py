"""The gateway process: it accepts clients and connects them to the workers.

A gateway has no durable state. Workers keep the sessions, and a client that loses its gateway resumes through
another. Shutdown is graceful: within `drain_ms`, received messages are answered and every client is told to
reconnect. Clients are drained in the same way when `gateway.service` decides that other gateways can serve
them and this one cannot.
"""

from __future__ import annotations

import asyncio
import os
import ssl
import time
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from secrets import token_hex
from typing import Final

from msgspec import structs

from connserver import telemetry
from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages import Configuration, GatewayAdvice, GatewayReport, RequestKind
from connserver.cluster.release import release
from connserver.config import Endpoint, settings_of
from connserver.errors import ClientError, ConfigError
from connserver.limits import RECORD_TEXT_CHARS
from connserver.protocol.close_codes import CloseCode
from connserver.protocol.ids import Groups
from connserver.runtime.clock import ClusterClock
from connserver.runtime.hangup import Hangup
from connserver.runtime.joining import update_files, with_file_settings
from connserver.runtime.metrics import MetricsSocket, Sample
from connserver.runtime.process import RESTART_STATUS, Lifeline, ProcessOptions
from connserver.runtime.timers import ROUNDING_S
from connserver.runtime.utilization import Utilization
from connserver.system.event_loop import busy_clock
from connserver.transport import driver
from gateway.admission import ConnectionCounts
from gateway.authentication import authenticator
from gateway.binding import Binding
from gateway.certificate import Certificate
from gateway.connection.before_login import GatewayContext
from gateway.connection.client_protocol import ELSEWHERE, ClientProtocol
from gateway.connection.client_writer import ClientWriter
from gateway.connection.connection_machine import REPLY_TIMEOUT_S
from gateway.connection.deadlines import Deadlines
from gateway.connection.effects import CloseConnection
from gateway.connection.forwarded import TrustedProxies
from gateway.connection.framer import ListenerSettings
from gateway.connection.states import Availability
from gateway.connection_problems import ConnectionProblems
from gateway.distribution import Counts, Distribution
from gateway.http_service import HttpService
from gateway.input_router import InputRouter
from gateway.lag import LaggedConnection
from gateway.listening import listen, raise_descriptor_limit, start_accepting
from gateway.page_addresses import page_hosts
from gateway.service import LEAVE_DELAY_S, Service, ServiceState
from gateway.shared_port import SharedPort
from gateway.worker_link import LinkState, WorkerLink
from gateway.worker_links import WorkerLinks

DRAIN_PER_TURN: Final = 512
"""Clients told to reconnect in one event loop iteration."""

LINGER_S: Final = 0.5
"""How long a stopping gateway waits for clients to close their side. Browsers leave idle connections open,
and the deadlines of rooms keep running until the workers stop too."""

SETTLE_S: Final = 0.5
"""After the last client has left, workers have this long to acknowledge that the connections are gone."""

AWAY_DRAIN_S: Final = 0.5
"""Replaces `drain_ms` when other gateways serve better. Any reply may depend on a group that this one cannot
reach, including one whose silence it has not noticed yet."""

STOPPING: Final = CloseConnection(
    CloseCode.RECONNECT, "the gateway is stopping: reconnect", send_goodbye=True
)

RELOAD_INTERVAL_S: Final = 30.0
"""Interval at which certificates, secrets and keys are checked for changes."""

MIN_RATE_INTERVAL_S: Final = 0.5
"""Minimum interval over which the request rate is computed; shorter samples are too noisy."""

# looked up once for the message path
_AVAILABLE = Availability.AVAILABLE
_UNAVAILABLE = Availability.UNAVAILABLE
_OVERLOADED = Availability.OVERLOADED
_LINK_OPEN = LinkState.OPEN

log = telemetry.get_logger(__name__)


class Gateway:
    """All clients of this process, and its links to the workers."""

    def __init__(self, loop: asyncio.AbstractEventLoop, options: ProcessOptions) -> None:
        config = options.config
        listen = Endpoint.parse(options.listen)
        self.loop = loop
        self.context = GatewayContext(
            config.limits,
            config.groups,
            config.gateway.keepalive_ms,
            authenticator(
                config.auth,
                lambda: token_hex(8),
                options.locations.cluster_dir,
                is_open=config.local.open_login,
            ),
            time.time,
            is_dev=config.local.open_login,
            workers_may_pause=config.local.debug,
            clock=ClusterClock(time.time, time.monotonic),
        )
        obtained = options.locations.certificate_file if config.obtains_certificate else None
        self._certificate = Certificate(config.gateway, obtained)
        self.shared_port = SharedPort(config)
        limits = config.limits
        if self.context.authenticator.implicit:
            # without credentials a smaller limit before login protects nothing
            limits = replace(limits, login_message_bytes=limits.message_bytes)
        self.settings = ListenerSettings(
            limits=limits,
            tls=self.tls_context is not None,
            proxy_protocol=config.gateway.proxy_protocol,
            policy_domains=config.gateway.policy_domains,
            port=listen.port,
            allowed_origins=config.gateway.allowed_origins,
            trusted_proxies=TrustedProxies(config.gateway.trusted_proxies),
            gateways=page_hosts(config),
        )
        self.connection_counts = ConnectionCounts(config.limits)
        self._timer: asyncio.Handle | None = None
        self.deadlines: Deadlines[int] = Deadlines(loop.time(), self._wake_at)
        self.clients: dict[int, ClientProtocol] = {}
        self.writers: dict[int, ClientWriter] = {}
        """The writers of `clients`. With these, a broadcast touches only one object per recipient."""
        self.counts = Counts()
        self.connection_problems = ConnectionProblems()
        self.on_status: Callable[[str], None] = lambda waiting: None
        self.on_outdated: Callable[[], None] = lambda: None
        self._options = options
        self._service = Service(len(config.nodes) > 1, loop.time())
        self._reported_requests = 0
        self._reported_at = loop.time()
        self._utilization = Utilization(busy_clock(loop), loop.time())
        self.is_idle = False
        """Whether there was nothing new in the last report, and no problem."""
        self._last_number = 0
        self._to_flush: list[ClientWriter] = []
        self._draining = False
        self._drain_s = config.gateway.drain_ms / 1000
        boot = int.from_bytes(os.urandom(7), "big") | 1
        digest = config.digest
        self._settings = settings_of(config.section_digests)
        self._links = [
            WorkerLink(group, options.name, boot, digest, loop.time(), may_pause=config.local.debug)
            for group in config.groups
        ]
        self.inputs = InputRouter(loop, self._links, self.context, self._flush_link)
        self._distribution = Distribution(
            loop, self.clients, self.writers, self._links, self.counts, self.context, self.inputs
        )
        self._worker_links = WorkerLinks(loop, options, boot, self._links, self._distribution, self)
        self.http = HttpService(self, config, options.node, joined=options.joined, certificate=obtained)
        self._files_timer = loop.call_soon(self.reload_files)

    def close(self) -> None:
        """Close everything at once."""
        if self._timer is not None:
            self._timer.cancel()
        self._files_timer.cancel()
        for client in list(self.clients.values()):
            client.abort()
        self.http.close()
        self.inputs.close()
        self._worker_links.close()

    # --- for clients ------------------------------------------------------------------------------------

    @property
    def tls_context(self) -> ssl.SSLContext | None:
        """The TLS context for new connections, None without a certificate."""
        return self._certificate.context

    def next_number(self) -> int:
        """Allocate a connection number. Numbers are never reused."""
        self._last_number += 1
        return self._last_number

    def worker_availability(self, binding: Binding | None) -> Availability:
        """Whether the worker of this connection can take requests."""
        if binding is None or binding.group < 0:
            return _AVAILABLE
        link = self._links[binding.group]
        if link.is_full:
            return _OVERLOADED
        return _AVAILABLE if link.state is _LINK_OPEN else _UNAVAILABLE

    def is_served(self, binding: Binding | None, now: float) -> bool:
        """Whether this gateway reaches a worker for the connection's group."""
        if binding is None or binding.group < 0:
            return False
        return not self._links[binding.group].is_missing(now)

    def assign_group(self, client: ClientProtocol, group: int) -> None:
        """Forward the client's next requests to this group."""
        binding = client.binding
        if binding is None:
            binding = client.binding = Binding(client.number)
        binding.address = client.machine.address
        if binding.group == group:
            return
        if binding.group >= 0:
            self._links[binding.group].remove_binding(binding, self.loop.time(), gone=False)
        self._links[group].add_binding(binding)

    def forward(self, client: ClientProtocol, items: list[tuple[int, bytes]]) -> None:
        """Forward requests, as (kind, body), to the client's group."""
        binding = client.binding
        assert binding is not None
        self._links[binding.group].add_requests(binding, items, self.loop.time())
        self.counts.requests += len(items)
        if not self.inputs.defer(binding, items):
            self._worker_links.flush_soon(binding.group)

    def _flush_link(self, group: int) -> None:
        self._worker_links.flush_soon(group)

    def ask(self, client: ClientProtocol, group: int, body: bytes) -> None:
        """Send an HTTP request to the worker of this group."""
        self.assign_group(client, group)
        self.forward(client, [(int(RequestKind.HTTP), body)])

    def answered(self, client: ClientProtocol) -> None:
        """Unbind a connection whose HTTP request was answered, so that no worker is told when it closes."""
        binding = client.binding
        if binding is not None and binding.group >= 0:
            self._links[binding.group].remove_binding(binding, self.loop.time(), gone=False)

    def disconnected(self, client: ClientProtocol) -> None:
        """The connection of a client is closed or closing: tell its worker."""
        self.http.connections.discard(client.number)
        binding, client.binding = client.binding, None
        if binding is not None and binding.group >= 0:
            group = binding.group
            self._links[group].remove_binding(binding, self.loop.time(), gone=True)
            self._worker_links.flush_later(group)

    def time_out_requests(self, client: ClientProtocol) -> None:
        """Answer requests that the worker has not answered for REPLY_TIMEOUT_S."""
        binding = client.binding
        now = self.loop.time()
        if binding is None or binding.group < 0:
            return
        link = self._links[binding.group]
        requests = link.take_older(binding, now - REPLY_TIMEOUT_S)
        error = ClientError(
            "timeout",
            f"no reply within {REPLY_TIMEOUT_S:.0f} s. The request may still run: "
            "send it again with the same integer id to get its result",
        )
        self._distribution.expired(binding, requests, error)

    def flush_soon(self, writer: ClientWriter) -> None:
        """Call `writer.flush` at the end of the loop turn."""
        if not self._to_flush:
            self.loop.call_soon(self._flush_writers)
        self._to_flush.append(writer)

    def _flush_writers(self) -> None:
        writers, self._to_flush = self._to_flush, []
        for writer in writers:
            try:
                writer.flush()
            except Exception:
                if (client := self.clients.get(writer.number)) is not None:
                    client.failed("what is sent to a client")

    def _wake_at(self, when: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self.loop.call_at(when + ROUNDING_S, self._check_deadlines)

    def _check_deadlines(self) -> None:
        now = self.loop.time()
        for number in self.deadlines.due(now):
            client = self.clients.get(number)
            if client is None:
                continue
            try:
                client.check_deadlines(now)
            except Exception:
                client.failed("a client's deadline")

    # --- the process ------------------------------------------------------------------------------------

    @property
    def refuses_clients(self) -> bool:
        """Whether new connections are told to try another gateway."""
        return self._service.state is ServiceState.AWAY

    @property
    def problem(self) -> str:
        """Why the health check fails, or ""."""
        if self._draining:
            return "stopping"
        return self._service.problem or self.http.starting

    def links_changed(self) -> None:
        """Decide again whether this gateway serves clients."""
        missing = self._worker_links.missing
        has_changed = self._service.update(missing, self.loop.time())
        if has_changed and not self._draining:
            log.info("gateway.service", state=self._service.state.value, reason=self._service.reason)
            if self.refuses_clients:
                self.loop.call_soon(self._drain_clients, list(self.clients.values()), ELSEWHERE)
        waiting = f"waiting for the workers of partition groups {missing}" if missing else ""
        self._update_shared_port()
        self.on_status(self._service.reason or waiting)

    def _update_shared_port(self) -> None:
        if self.context.is_dev:  # its page also reports why the workers do not start
            self.shared_port.set_open(not self.refuses_clients)
            return
        is_serving = self._service.state is ServiceState.SERVING
        self.shared_port.set_open(is_serving and self.tls_context is not None)

    def link_lost(self, group: int) -> None:
        """Stop waiting for receipts from a link that was closed."""
        self.inputs.receipts.link_lost(group)

    def advised(self, advice: GatewayAdvice) -> None:
        """Handle the gossip process's comparison of this gateway with those of other nodes."""
        if advice.clock is not None:
            self.context.clock.follow_remote(advice.clock)
        if advice.settings != self._settings:
            self.on_outdated()
        self._service.advised(advice.leave, self.loop.time(), at_once=advice.at_once)
        self.links_changed()
        if advice.leave:
            self.loop.call_later(LEAVE_DELAY_S, self.links_changed)

    def report(self) -> GatewayReport:
        """The report for the gossip process."""
        self.links_changed()
        total = self.counts.requests + self.inputs.forwarded
        requests = total - self._reported_requests
        now = self.loop.time()
        rate = round(requests / max(MIN_RATE_INTERVAL_S, now - self._reported_at), 1)
        self._reported_requests = total
        self._reported_at = now
        self.is_idle = self._service.is_settled and not (requests or self._options.joined)
        self._utilization.sample(now)
        return GatewayReport(
            name=self._options.name,
            pid=os.getpid(),
            endpoint=self._options.listen,
            clients=len(self.clients) - len(self.http.connections),
            messages_per_s=rate,
            missing=self._worker_links.missing,
            problem=self._service.reason,
            advice=self._advice(now),
            release=release(),
            level=KNOWN,
            busy_percent=self._utilization.percent,
            is_busy=self._utilization.is_busy,
        )

    def _advice(self, now: float) -> list[str]:
        """The problems that an operator must fix so that all clients can connect and log in."""
        wall = datetime.now(UTC)
        provider = self.context.authenticator
        keys_problem = provider.problem
        if keys_problem:
            provider.refresh(wall.timestamp())  # the problem may have been resolved
        problems = self._certificate.problem(wall), self.shared_port.problem, keys_problem, self.http.problem
        texts = [*self.connection_problems.advice(now), *filter(None, problems)]
        return [text[:RECORD_TEXT_CHARS] for text in texts]

    def _drain_clients(self, clients: list[ClientProtocol], closing: CloseConnection) -> None:
        """Tell clients to reconnect, in batches. They first get the replies that their worker can still give
        within `drain_ms` or AWAY_DRAIN_S.
        """
        missing = self._worker_links.missing
        for client in clients[:DRAIN_PER_TURN]:
            client.leave(closing, at_once=client.binding is not None and client.binding.group in missing)
        if len(clients) > DRAIN_PER_TURN:
            self.loop.call_soon(self._drain_clients, clients[DRAIN_PER_TURN:], closing)
        wait_s = min(self._drain_s, AWAY_DRAIN_S) if closing is ELSEWHERE else self._drain_s
        self.loop.call_later(wait_s, self._close_remaining, clients[:DRAIN_PER_TURN], closing)

    @staticmethod
    def _close_remaining(clients: list[ClientProtocol], closing: CloseConnection) -> None:
        for client in clients:
            client.leave(closing, at_once=True)

    def update_groups(self, groups: Groups) -> None:
        """Adopt the groups that a worker reports. After a split, some sessions belong to another group."""
        if len(groups) > len(self.context.groups):
            log.info("groups.divided", groups=len(groups))
            self.context.groups = groups
            self.inputs.forget_routes()
            self._worker_links.follow(groups)

    def reload_files(self) -> None:
        """Reload certificates, secrets and keys that have changed. Called periodically and on SIGHUP."""
        self._files_timer.cancel()
        self._files_timer = self.loop.call_later(RELOAD_INTERVAL_S, self.reload_files)
        if self._options.joined:
            self._worker_links.request_configuration()
        self._certificate.refresh()
        self.settings = structs.replace(self.settings, tls=self.tls_context is not None)
        self._update_shared_port()
        self.context.authenticator.refresh(time.time())

    def configured(self, configuration: Configuration) -> None:
        """Store the files that a node has sent to a joined gateway, and reload them."""
        update_files(self._options.config, configuration)
        if configuration.config:  # a refusal has none
            self.http.reconfigure(with_file_settings(self._options.config, configuration))
        self._certificate.refresh()
        self.context.authenticator.refresh(time.time())

    def metrics(self) -> list[Sample]:
        """What this process shows at /metrics."""
        counts = self.counts
        unanswered = sum(link.unanswered_bytes for link in self._links)
        return [
            ("connserver_gateway_busy_ratio", (), self._utilization.share),
            ("connserver_gateway_connections", (), len(self.clients) - len(self.http.connections)),
            ("connserver_gateway_requests_total", (), counts.requests),
            ("connserver_gateway_inputs_total", (), self.inputs.forwarded),
            ("connserver_gateway_dropped_inputs_total", (), self.inputs.dropped),
            ("connserver_gateway_messages_sent_total", (), counts.payloads + self.inputs.receipts.sent),
            ("connserver_gateway_reply_seconds", (), counts.reply_times.value()),
            ("connserver_gateway_unanswered_bytes", (), unanswered),
            ("connserver_gateway_slow_clients_total", (), counts.too_slow),
            ("connserver_gateway_internal_errors_total", (), counts.failed),
        ]

    def _has_sent_all(self) -> bool:
        return all(client.has_sent_all for client in self.clients.values())

    async def drain(self) -> None:
        """Answer received messages, tell every client to reconnect, and wait until the clients have left and
        the workers have acknowledged that.
        """
        self._draining = True
        deadline = self.loop.time() + self._drain_s
        self._drain_clients(list(self.clients.values()), STOPPING)
        while not self._has_sent_all() and self.loop.time() < deadline:
            await asyncio.sleep(0.01)
        left_by = min(deadline, self.loop.time() + LINGER_S)
        while self.clients and self.loop.time() < left_by:
            await asyncio.sleep(0.01)
        for client in list(self.clients.values()):
            client.abort()
        settled_by = max(deadline, self.loop.time() + SETTLE_S)
        while not self._worker_links.settled and self.loop.time() < settled_by:
            await asyncio.sleep(0.01)


async def _serve(loop: asyncio.AbstractEventLoop, options: ProcessOptions) -> int:
    try:
        gateway = Gateway(loop, options)
    except ConfigError as error:
        log.error("gateway.cannot_start", reason=str(error))
        return 2
    stopped: asyncio.Future[int] = loop.create_future()

    def stop(reason: str, status: int = 0) -> None:
        if not stopped.done():
            log.info("gateway.stopping", reason=reason, clients=len(gateway.clients))
            stopped.set_result(status)

    lifeline = Lifeline(loop, options, stop)
    on_closed = partial(stop, "the terminal was closed") if options.joined else None
    hangup = Hangup(loop, gateway.reload_files, on_closed)

    def accept(*, needs_tls: bool = False, is_dev_page: bool = False) -> asyncio.Protocol:
        client = ClientProtocol(gateway, needs_tls=needs_tls, is_dev_page=is_dev_page)
        if lag_ms := options.config.local.lag_ms:
            return LaggedConnection(loop, client, lag_ms / 1000)
        return client

    own = Endpoint.parse(options.listen)
    page = options.config.local.page_listen
    has_page_port = bool(page) and Endpoint.parse(page).port == own.port
    accept_shared = partial(accept, is_dev_page=True) if page else partial(accept, needs_tls=True)
    try:
        first = listen(own, gateway.context.keepalive_ms)
        servers = await start_accepting(first, partial(accept, is_dev_page=has_page_port))
    except OSError as error:
        log.error("gateway.cannot_listen", endpoint=options.listen, reason=str(error))
        gateway.close()
        hangup.close()
        lifeline.close()
        return 1
    host, port = servers[0].sockets[0].getsockname()[:2]
    endpoint = str(Endpoint(host=host, port=port))

    def on_status(waiting: str) -> None:
        if waiting:
            lifeline.waiting(waiting)
        else:
            lifeline.ready(endpoint)

    metrics_socket = MetricsSocket(loop, options, gateway.metrics, lambda: gateway.problem)
    gateway.on_status = on_status
    if options.joined:
        gateway.on_outdated = lambda: stop("the cluster configuration has changed", RESTART_STATUS)
    gateway.links_changed()
    log.info("gateway.listening", endpoint=endpoint, tls=gateway.tls_context is not None)
    sharing = loop.create_task(gateway.shared_port.serve(accept_shared))
    try:
        status = await stopped
        sharing.cancel()
        for server in servers:
            server.close()
        await gateway.drain()
    finally:
        gateway.close()
        metrics_socket.close()
        hangup.close()
        lifeline.close()
    log.info("gateway.stopped")
    return status


def main(options: ProcessOptions) -> int:
    """Run a gateway until it is told to stop; returns the exit status."""
    raise_descriptor_limit(options.config.limits.connections)
    loop = driver.create_process_loop()
    try:
        return loop.run_until_complete(_serve(loop, options))
    finally:
        loop.run_until_complete(loop.shutdown_asyncgens())
        loop.close()
