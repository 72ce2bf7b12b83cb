"""`Transcript`: all bytes that the clients of a trial sent and received, with times.

The load writes it, and the judge reads only this. Times are seconds of one monotonic clock. Bytes are
recorded before they are sent and after they are received, so a reply that is recorded before a request really
was earlier.
"""

from __future__ import annotations

import base64
import json
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final

OPENED: Final = "opened"
SENT: Final = "sent"
RECEIVED: Final = "received"
LOST: Final = "lost"
NOTE: Final = "note"
CLUSTER: Final = -1


@dataclass(frozen=True, slots=True)
class Part:
    """A client: its user, and the sort of requests that it sends.

    `role`: a key of `workloads.ROLES`. `group`: the partition group of the user. `others`: users to which it
    gives.
    """

    number: int
    user: str
    role: str
    encoding: str
    group: int = 0
    room: str = ""
    others: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Record:
    """Bytes of a client's connection, or a note about the cluster (`client` is CLUSTER).

    `connection`: the number of the client's connection, from 1. `data` of OPENED is the gateway's address.
    """

    at: float
    client: int
    connection: int
    what: str
    data: bytes


@dataclass
class Transcript:
    """All records of a trial in the order of time."""

    parts: list[Part] = field(default_factory=list)
    records: list[Record] = field(default_factory=list)

    def add(self, at: float, client: int, connection: int, what: str, data: bytes) -> None:
        """Add a record."""
        self.records.append(Record(at, client, connection, what, data))

    def note(self, at: float, text: str) -> None:
        """Add a note about what was done to the cluster."""
        self.add(at, CLUSTER, 0, NOTE, text.encode())

    def save(self, file: Path) -> None:
        """Write a file with one JSON value per line, the parts first."""
        with file.open("w") as stream:
            print(json.dumps([asdict(part) for part in self.parts]), file=stream)
            for record in self.records:
                data = base64.b64encode(record.data).decode()
                row = [record.at, record.client, record.connection, record.what, data]
                print(json.dumps(row), file=stream)

    @classmethod
    def load(cls, file: Path) -> Transcript:
        """What `save` wrote."""
        with file.open() as stream:
            rows = json.loads(stream.readline())
            parts = [Part(**{**row, "others": tuple(row["others"])}) for row in rows]
            transcript = cls(parts)
            for line in stream:
                at, client, connection, what, data = json.loads(line)
                transcript.add(at, client, connection, what, base64.b64decode(data))
        return transcript
