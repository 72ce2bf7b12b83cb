"""A gossip process with faults that a test controls by files; see tests/failures/tampering.py.

Published messages of the logs get a number, so that the receiver can count those that ZeroMQ has dropped.
"""

from __future__ import annotations

import inspect
import os
import shutil
import signal
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import zmq

from connserver.config import Locations
from connserver.runtime.process import ProcessOptions
from connserver.transport import sockets
from gossip.consensus.records import Install, Record, Staged
from gossip.daemon import Daemon
from gossip.daemon import main as gossip_main
from gossip.peers.links import PeerLinks
from gossip.wal import writer
from gossip.wal.encoding import encode_record
from gossip.wal.files import WalFiles
from gossip.workers.log_shell import LOG_TOPIC

BURST_S = 0.06
"""Half of the suspicion timeout: messages are dropped in bursts, but the node must not seem silent."""
NUMBER_BYTES = 8
HIGH_WATER = 64
"""Messages that ZeroMQ queues for a subscriber that does not read; it drops further ones. Set once: libzmq
wakes the writer of a full queue when half of the mark has been read, so a mark that is raised meanwhile is
never reached."""
BALLAST = bytes(64 << 10)
"""Sent after each message if the test wants it, because the kernel also buffers some megabytes."""
BALLAST_TOPIC = LOG_TOPIC + b" ballast"  # subscribers of LOG_TOPIC receive it, too
STALL_STEP_S = 0.002


def replace(owner: object, name: str, patched: Callable[..., object]) -> None:
    """Replace a shipped function. If the signatures differ, the process fails at startup instead of crashing
    only when a rare fault reaches the call.
    """
    counts = {len(inspect.signature(function).parameters) for function in (getattr(owner, name), patched)}
    assert len(counts) == 1, f"{patched.__name__} needs the parameters of {name} in {owner}"
    setattr(owner, name, patched)


def number_published(folder: Path, node: str) -> None:
    """Count missed messages: the file NODE.missed gets one byte for each.

    Also lowers the high-water mark; while the file NODE.ballast exists, a suspended subscriber reaches it
    soon.
    """
    ballast, missed = folder / f"{node}.ballast", folder / f"{node}.missed"
    sent, received = 0, dict[str, int]()
    publish_log, published, reconnect = Daemon.publish_log, Daemon._published, PeerLinks.reconnect
    shipped = sockets.publisher

    def numbered(daemon: Daemon, payload: bytes) -> None:
        nonlocal sent
        sent += 1
        publish_log(daemon, payload + sent.to_bytes(NUMBER_BYTES))
        if ballast.exists():
            daemon._open_links.publish(BALLAST_TOPIC, BALLAST)

    def publisher(context: sockets.Context) -> sockets.Socket:
        made = shipped(context)
        made.setsockopt(zmq.SNDHWM, HIGH_WATER)
        return made

    def counted(daemon: Daemon, peer: str, topic: bytes, payload: bytes) -> None:
        if topic == BALLAST_TOPIC:
            return
        if topic == LOG_TOPIC:
            payload, number = payload[:-NUMBER_BYTES], int.from_bytes(payload[-NUMBER_BYTES:])
            gap = number - received.get(peer, number) - 1  # below 0: the peer has restarted
            received[peer] = number
            if gap > 0:
                with missed.open("ab") as file:
                    file.write(b"." * gap)
        published(daemon, peer, topic, payload)

    def reconnected(links: PeerLinks, peer: str, locations: Locations) -> None:
        received.pop(peer, None)  # messages lost with a connection are not counted
        reconnect(links, peer, locations)

    replace(sockets, "publisher", publisher)
    replace(Daemon, "publish_log", numbered)
    replace(Daemon, "_published", counted)
    replace(PeerLinks, "reconnect", reconnected)


def stall(folder: Path, node: str) -> None:
    """Block writes to the log while the file NODE.stall exists.

    NODE.stalled gets one byte per write: l if the event loop waited, t if the writing thread did.
    SLOW_WRITE_S is raised, so that other slow writes on a busy machine have no effect.
    """
    writer.SLOW_WRITE_S = 1.0
    trigger, who = folder / f"{node}.stall", folder / f"{node}.stalled"
    write = WalFiles._write

    def stalled(files: WalFiles, data: bytes) -> None:
        if trigger.exists():
            with who.open("ab") as file:
                file.write(b"l" if threading.current_thread() is threading.main_thread() else b"t")
            while trigger.exists():
                time.sleep(STALL_STEP_S)
        write(files, data)

    replace(WalFiles, "_write", stalled)


def drop_published(folder: Path, node: str) -> None:
    """Drop every second burst of published messages while the file NODE.drop exists."""
    trigger, count = folder / f"{node}.drop", folder / f"{node}.dropped"
    shipped = Daemon.publish_log

    def publish_log(daemon: Daemon, payload: bytes) -> None:
        if trigger.exists() and int(time.monotonic() / BURST_S) % 2:
            with count.open("ab") as file:
                file.write(b".")
            return
        shipped(daemon, payload)

    replace(Daemon, "publish_log", publish_log)


def die_in_install(folder: Path, node: str) -> None:
    """Crash in the next install with entries after the file NODE.install was created, when half of it is
    written.

    Copies the log before and after into the folders NODE.before and NODE.after.
    """
    trigger = folder / f"{node}.install"
    append, append_only = WalFiles.append, WalFiles.append_only

    def look(files: WalFiles, records: tuple[Record, ...]) -> None:
        at = next((i for i, record in enumerate(records) if isinstance(record, Install)), None)
        if at is None or not trigger.exists() or not staged_for(records, at):
            return
        first = next(i for i, record in enumerate(records) if isinstance(record, Staged))
        if first:
            append(files, records[:first], False)
        keep(files, folder / f"{node}.before")
        half = len(encode_record(records[at], 0)) // 2
        whole = b"".join(
            encode_record(record, files.next_sequence + i) for i, record in enumerate(records[first : at + 1])
        )
        os.pwrite(files._descriptor, whole[: -half or None], files._size)
        keep(files, folder / f"{node}.after")
        trigger.unlink()
        os.kill(os.getpid(), signal.SIGKILL)

    def looked_at(files: WalFiles, records: tuple[Record, ...], sync: bool) -> None:
        look(files, records)
        append(files, records, sync)

    def looked_at_only(files: WalFiles, records: tuple[Record, ...]) -> bool:
        look(files, records)
        return append_only(files, records)

    replace(WalFiles, "append", looked_at)
    replace(WalFiles, "append_only", looked_at_only)


def staged_for(records: tuple[Record, ...], at: int) -> bool:
    """Whether the install at this index has entries."""
    install: Any = records[at]
    return any(isinstance(record, Staged) and record.group == install.group for record in records[:at])


def keep(files: WalFiles, folder: Path) -> None:
    """Copy the log's files."""
    shutil.copytree(files.folder, folder, ignore=shutil.ignore_patterns("damaged-*", "reserve"))


def main(options: ProcessOptions) -> int:
    """Patch the gossip process, and run it."""
    folder = Path(os.environ["FAILURES_WRONG"])
    number_published(folder, options.node)
    drop_published(folder, options.node)
    stall(folder, options.node)
    die_in_install(folder, options.node)
    return gossip_main(options)
