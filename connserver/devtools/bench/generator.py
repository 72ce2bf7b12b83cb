"""A process that simulates many clients, started by `run`.

It reads a Job from standard input, logs its clients in, and writes a report every REPORT_INTERVAL_S. The line
`go TIME` starts the load at that monotonic time. On `stop`, or at the end of input, the clients log out.
"""

from __future__ import annotations

import itertools
import os
import sys
import time
from collections import deque
from dataclasses import dataclass, field
from typing import Any, Final

from connserver import system
from connserver.devtools.bench import wire
from connserver.devtools.bench.connections import Connection, Connections
from connserver.devtools.bench.job import Job
from connserver.devtools.bench.reporter import REPORT_INTERVAL_S, Reporter, read_job
from connserver.devtools.bench.result import GAME_FULL_TEXT

MAX_CONCURRENT_LOGINS: Final = 64
LOGIN_TIMEOUT_S: Final = 30.0
"""The remaining logins are abandoned if none succeeds for this long."""
MAX_IN_FLIGHT: Final = 32
"""The limit on a client's unanswered requests at a fixed rate. Beyond it, requests are skipped."""
RETRY_DELAY_S: Final = 0.1
"""How long a closed-loop client, which waits for each reply, pauses after an error."""
DRAIN_TIMEOUT_S: Final = 5.0
"""How long to wait for the last replies, and again for the logouts."""
QUIET_S: Final = 0.3
"""All room messages count as delivered once nothing has been received for this long."""


@dataclass(slots=True, eq=False)
class Client(Connection):
    """One simulated client. Its `receive` handler changes with each phase: upgrade, login, setup, load."""

    number: int = 0
    head: bytes = b""
    tail: bytes = b""
    """The frame of its request is `head`, a stamp of the time of sending, and `tail`."""
    room: int = 0
    pending: int = 0
    """How many of its requests are unanswered."""
    login_stamp: int = 0
    """When the connection was opened, for the `logins` workload."""
    setup_messages: list[Any] = field(default_factory=list)


class Generator:
    """The clients of one process.

    With a `job.rate` of 0, the load is a closed loop: each client sends when its last reply arrives. In
    matches of `wire.REPLY` and `wire.ROOM`, the groups 1 to 3 are the stamp, the error and its reason.
    """

    def __init__(self, job: Job) -> None:
        self.job = job
        os.set_blocking(sys.stdin.fileno(), False)
        self._connections = Connections(self._on_close, sys.stdin.fileno(), self._read_commands)
        self._clients = [Client(self._on_upgrade_reply, number=number) for number in job.numbers]
        self._waiting = deque(self._clients)  # those that have not connected yet
        self._ready: list[Client] = []
        self._logging_in = 0  # how many are between `_waiting` and `_ready`
        self._paused: deque[tuple[int, Client]] = deque()  # after an error, until these monotonic µs
        self._running = False  # whether the load is being sent
        self._stopped = False
        self._commands = b""  # an incomplete line of standard input
        self._start = 0.0  # the time in `go`; 0 until that arrives
        self._reporter = Reporter(sys.stdout)

    # --- the phases -------------------------------------------------------------------------------------

    def run(self) -> None:
        """Log in, wait for `go`, send until `stop`, and log out."""
        is_session = self.job.load != "logins"
        if is_session:
            self._log_in()
        else:
            self._ready = [*self._clients]
        self._reporter.write(ready=len(self._ready))
        while not self._start and not self._stopped:
            self._connections.poll(0.1)
        if not self._stopped:
            self._send_load()
        self._drain()
        self._reporter.write(end=True)
        self._log_out()

    def _log_in(self) -> None:
        report_at = time.monotonic() + REPORT_INTERVAL_S
        progress_at = time.monotonic()
        ready = 0
        while self._logging_in or (self._waiting and not self._stopped):
            while self._waiting and not self._stopped and self._logging_in < MAX_CONCURRENT_LOGINS:
                self._logging_in += 1
                self._connect(self._waiting.popleft())
            self._connections.poll(REPORT_INTERVAL_S)
            now = time.monotonic()
            if len(self._ready) > ready:
                ready, progress_at = len(self._ready), now
            elif now - progress_at > LOGIN_TIMEOUT_S:
                self._reporter.count_error(f"no login was answered for {LOGIN_TIMEOUT_S:g} s")
                return
            if now >= report_at:
                report_at = now + REPORT_INTERVAL_S
                self._reporter.write(entered=ready)

    def _send_load(self) -> None:
        while time.monotonic() < self._start and not self._stopped:
            self._connections.poll(self._start - time.monotonic())
        self._running = True
        self._reporter.reported_at = time.monotonic()
        rate = self.job.rate
        report_at = self._start + REPORT_INTERVAL_S
        number = 0  # of the requests that have been due
        senders = itertools.cycle([*self._ready])
        if not rate:
            for client in self._ready:
                self._send_request(client, wire.now())
        next_at = self._start if rate else float("inf")
        while not self._stopped and self._ready:
            now = time.monotonic()
            while next_at <= now:
                self._reporter.late_us = max(self._reporter.late_us, int((now - next_at) * 1e6))
                client = next(senders)
                if client.pending < MAX_IN_FLIGHT and not client.unsent:
                    self._send_request(client, wire.stamp(next_at))
                else:
                    self._reporter.skipped += 1
                number += 1
                next_at = self._start + number / rate
            while self._paused and self._paused[0][0] <= now * 1e6:
                self._send_request(self._paused.popleft()[1], wire.now())
            if now >= report_at:
                self._reporter.write()
                report_at += REPORT_INTERVAL_S
            self._connections.poll(
                min(next_at, report_at, now + (RETRY_DELAY_S / 2 if self._paused else 1)) - now
            )
        self._running = False

    def _drain(self) -> None:
        """Wait for the outstanding replies, and count the missing ones as errors."""
        deadline = time.monotonic() + DRAIN_TIMEOUT_S
        quiet_s = QUIET_S if self.job.load == "rooms" else 0.0
        while time.monotonic() < deadline and self._connections:
            is_pending = any(client.pending for client in self._clients)
            self._connections.has_input = False
            self._connections.poll(max(quiet_s, 0.05 * is_pending))
            if not is_pending and not self._connections.has_input:
                break
        missing = sum(client.pending for client in self._clients)
        if missing:
            self._reporter.errors["no reply"] += missing

    def _log_out(self) -> None:
        deadline = time.monotonic() + DRAIN_TIMEOUT_S
        for client in self._connections.all():
            client.receive = self._on_logout_reply
            self._connections.send(client, wire.frame({"msg": "logout"}))
        while self._connections and time.monotonic() < deadline:
            self._connections.poll(0.1)

    # --- one client, from its connection to the load ----------------------------------------------------

    def _connect(self, client: Client) -> None:
        host, port = self.job.addresses[client.number % len(self.job.addresses)]
        client.receive = self._on_upgrade_reply
        self._connections.open(client, host, port, wire.upgrade(f"{host}:{port}"))

    def _on_upgrade_reply(self, client: Client, data: bytes) -> None:
        if wire.HEAD_END not in data:
            client.unread = data
        elif not data.startswith(wire.SWITCHED):
            self._connections.close(client, data.partition(b"\r\n")[0].decode("latin-1"))
        else:
            client.receive = self._on_login_reply
            self._connections.send(client, wire.frame(self.job.login(client.number), client.number))

    def _on_login_reply(self, client: Client, data: bytes) -> None:
        reply = wire.REPLY.search(data)
        if reply is None:
            client.unread = data
            return
        if reply[2] is not None:
            self._connections.close(client, f"{reply[2].decode()}: {reply[3].decode('utf-8', 'replace')}")
            return
        if self.job.load == "logins":
            if self._running:
                self._reporter.done += 1
            self._reporter.latencies.append(wire.now() - client.login_stamp)
            client.pending = 0
            client.receive = self._on_logout_reply
            self._connections.send(client, wire.frame({"msg": "logout"}))
            return
        oid = wire.OID.search(data)
        room = self.job.room(client.number, int(oid[1], 16) if oid else 0)
        client.room = client.number % self.job.rooms
        client.head, client.tail = wire.request(self.job.request(room), client.number)
        client.setup_messages = self.job.setup_messages(room)
        client.receive = self._on_setup_reply
        self._continue_setup(client)

    def _on_setup_reply(self, client: Client, data: bytes) -> None:
        reply = wire.REPLY.search(data)
        if reply is None:
            client.unread = data[-wire.MAX_UNREAD_BYTES :]
        elif reply[2] is not None:
            self._connections.close(client, f"{reply[2].decode()}: {reply[3].decode('utf-8', 'replace')}")
        else:
            self._continue_setup(client)

    def _continue_setup(self, client: Client) -> None:
        if client.setup_messages:
            self._connections.send(client, wire.frame(client.setup_messages.pop(0), client.number))
            return
        self._logging_in -= 1
        self._ready.append(client)
        client.receive = self._on_room_messages if self.job.load == "rooms" else self._on_replies

    # --- the load ---------------------------------------------------------------------------------------

    def _send_request(self, client: Client, stamp: int) -> None:
        """Send a request, or begin a login."""
        if self.job.load == "logins":
            if client.socket is None:
                client.pending, client.login_stamp = 1, stamp
                self._connect(client)
                client.pending = 1
            else:
                self._reporter.skipped += 1
        elif client.socket is not None:
            client.pending += 1
            self._connections.send(client, b"%b%d%b" % (client.head, stamp, client.tail))

    def _on_replies(self, client: Client, data: bytes) -> None:
        end, now = 0, wire.now()
        for reply in wire.REPLY.finditer(data):
            end = reply.end()
            if reply[1] is None:
                continue
            client.pending -= 1
            if reply[2] is None:
                self._reporter.latencies.append(now - int(reply[1]))
                self._reporter.done += 1
            self._finish_request(client, reply[2], reply[3])
        client.unread = data[end:][-wire.MAX_UNREAD_BYTES :]

    def _on_room_messages(self, client: Client, data: bytes) -> None:
        end, now = 0, wire.now()
        for match in wire.ROOM.finditer(data):
            end = match.end()
            if match[1] is not None:
                self._reporter.latencies.append(now - int(match[1]))
                self._reporter.done += 1
                continue
            client.pending -= 1
            if match[2] is None:
                self._reporter.expected += self.job.members_of(client.room)
            self._finish_request(client, match[2], match[3])
        client.unread = data[end:][-wire.MAX_UNREAD_BYTES :]

    def _finish_request(self, client: Client, error: bytes | None, reason: bytes) -> None:
        """Count a failed request. In a closed loop, also send the next one."""
        if error is not None:
            self._reporter.count_error(f"{error.decode()}: {reason.decode('utf-8', 'replace')}")
        if self._running and not self.job.rate:
            if error is None:
                self._send_request(client, wire.now())
            else:
                self._paused.append((int((time.monotonic() + RETRY_DELAY_S) * 1e6), client))

    def _on_logout_reply(self, client: Client, data: bytes) -> None:
        """Wait for the gateway's close frame, so that the TIME_WAIT state does not use up this machine's
        ports.
        """
        if b"\x88" in data:  # the first byte of a WebSocket close frame
            self._connections.send(client, wire.CLOSE)

    def _on_close(self, client: Client, reason: str) -> None:
        """Handle a closed connection, which is an error unless the client has logged out."""
        is_repeated = self._running and not self.job.rate
        if client.receive == self._on_logout_reply:
            if is_repeated:
                self._send_request(client, wire.now())
            return
        client.pending = 0
        self._reporter.count_error(reason or "the gateway closed the connection")
        if self.job.load == "logins":
            if is_repeated:
                self._paused.append((int((time.monotonic() + RETRY_DELAY_S) * 1e6), client))
        elif client in self._ready:
            self._ready.remove(client)
        else:
            self._logging_in -= 1
            if GAME_FULL_TEXT in reason:  # each further login would be held for seconds, and then refused
                self._waiting.clear()

    # --- the process that started this one --------------------------------------------------------------

    def _read_commands(self) -> None:
        data = os.read(sys.stdin.fileno(), 4_096)
        *lines, self._commands = (self._commands + data).split(b"\n")
        for line in lines:
            word, _, argument = line.partition(b" ")
            if word == b"go":
                self._start = float(argument)
            self._stopped = self._stopped or word == b"stop"
        if not data:
            self._connections.ignore_commands()
            self._stopped = True


def main() -> None:
    """Run the Job that standard input describes in its first line."""
    job = read_job()
    if job is not None:
        system.raise_open_files_limit(1 << 20)
        Generator(job).run()


if __name__ == "__main__":
    main()
