"""The messages between a worker and a job process: MessagePack, each preceded by its length.

The worker sends `Settings` once, and then one `Run` at a time, which ends with `Finished`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import IO, Any, Final

from msgspec import Struct, msgpack

from connserver.protocol.records import pack_record

LENGTH_BYTES: Final = 4


class Settings(Struct, frozen=True, tag=True):
    """What a process adopts from its worker."""

    node: str
    worker: str
    log_format: str
    log_level: str
    is_dev: bool
    memory_bytes: int
    is_isolated: bool = False


class Run(Struct, frozen=True, tag=True):
    """Calls a function of the plugin in `folder`."""

    folder: str
    function: str
    arguments: dict[str, Any]
    is_login: bool


class Started(Struct, frozen=True, tag=True):
    """The plugin is imported, so the function's timeout begins."""


class NearTimeout(Struct, frozen=True, tag=True):
    """Where the function is shortly before its timeout, because a killed process leaves no traceback."""

    stack: str


class Finished(Struct, frozen=True, tag=True):
    """A job's `Result` as a message, and the text of its incident, if it has one."""

    result: dict[str, Any]
    incident: str = ""
    is_reusable: bool = True


class GetSecret(Struct, frozen=True, tag=True):
    """Asks the worker for a `Secret`."""

    name: str


class Secret(Struct, frozen=True, tag=True):
    """The value of a secret, or why it is unavailable."""

    value: str = ""
    problem: str = ""


JobMessage = Settings | Run | Started | NearTimeout | Finished | GetSecret | Secret


def send(pipe: IO[bytes], message: JobMessage) -> None:
    """Write a message. Several threads may share a buffered pipe."""
    data = pack_record(message)
    pipe.write(len(data).to_bytes(LENGTH_BYTES) + data)
    pipe.flush()


def receive(pipe: IO[bytes]) -> Iterator[JobMessage]:
    """Yield messages until the other process has exited."""
    decoder = msgpack.Decoder(JobMessage)
    while size := int.from_bytes(pipe.read(LENGTH_BYTES)):
        data = pipe.read(size)
        if len(data) != size:  # it has died in the middle of a message
            return
        yield decoder.decode(data)
