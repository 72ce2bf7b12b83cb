"""The client that a bot script gets. It reports the latency of each call and input, and each error."""

from __future__ import annotations

import json
import time
from collections import defaultdict, deque

from connserver.client.effects import Answered, ClientEffect, SendInput
from connserver.client.reading import integer, text
from connserver.client.shell import Client
from connserver.config import Endpoint
from connserver.devtools.bench.job import Job
from connserver.devtools.bench.reporter import Reporter
from connserver.errors import ClientError
from connserver.limits import LARGEST_INTEGER
from connserver.protocol.model import Message


class MeasuredClient(Client[Message]):
    """A call takes until its reply, and an input until the state update that acknowledges it."""

    def __init__(self, job: Job, number: int, reporter: Reporter) -> None:
        first = number % len(job.addresses)
        addresses = [*job.addresses[first:], *job.addresses[:first]]
        super().__init__(*[f"ws://{Endpoint(host, port)}" for host, port in addresses], build=LARGEST_INTEGER)
        fields = job.logins[number % len(job.logins)]
        self._credentials: Message = json.loads(json.dumps(fields).replace("%n", str(number)))
        self._reporter = reporter
        self._unacknowledged: defaultdict[str, deque[tuple[int, float]]] = defaultdict(deque)
        """The numbers and times of inputs, by world or kind of room, because a world's zones change."""

    def _login(self) -> Message:
        return self._credentials

    async def _request(self, method: str, fields: Message) -> Answered:
        began = time.monotonic()
        try:
            answered = await super()._request(method, fields)
        except ClientError as error:
            self._reporter.count_error(f"{error.error}: {error.reason}")
            raise
        self._count(began)
        if answered.room is not None:
            self._unacknowledged.pop(_kind_of(answered.room.name), None)  # a join restarts the numbers
        return answered

    def _perform(self, effects: list[ClientEffect]) -> None:
        for effect in effects:
            match effect:
                case SendInput(items=[str(room), int(number), *_]):
                    pending = self._unacknowledged[_kind_of(room)]
                    if not pending or number > pending[-1][0]:  # inputs are repeated after a border crossing
                        pending.append((number, time.monotonic()))
        super()._perform(effects)

    def _received(self, attempt: int, message: Message) -> None:
        if message.get("msg") == "room.rejected":
            self._reporter.count_error(f"{text(message, 'error')}: {text(message, 'reason')}")
        elif "ack" in message:
            pending = self._unacknowledged[_kind_of(text(message, "room"))]
            while pending and pending[0][0] <= integer(message, "ack"):
                self._count(pending.popleft()[1])
        super()._received(attempt, message)

    def _count(self, began: float) -> None:
        self._reporter.done += 1
        self._reporter.latencies.append(int((time.monotonic() - began) * 1e6))


def _kind_of(room: str) -> str:
    return room.partition(":")[0]
