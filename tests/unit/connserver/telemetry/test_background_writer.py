"""A stalled disk holds up no caller, and its backlog is bounded and survives a crash."""

import logging
import os
import threading

import pytest

from connserver import telemetry
from connserver.telemetry.background_writer import MAX_QUEUED, BackgroundWriter, MissingLines


class Disk:
    def __init__(self, *, is_stalled=False):
        self.data = b""
        self.resumed = threading.Event()
        if not is_stalled:
            self.resumed.set()

    def append(self, data):
        self.resumed.wait()
        self.data += data


def test_lines_keep_their_order_through_a_stall(tmp_path):
    disk = Disk(is_stalled=True)
    writer = BackgroundWriter(disk.append, tmp_path / "spool")
    lines = [b"%d\n" % number for number in range(100)]
    for line in lines:
        writer.write(line, is_urgent=True)
    disk.resumed.set()
    writer.flush()
    assert disk.data == b"".join(lines)
    assert (tmp_path / "spool").read_bytes() == b""


def test_the_next_process_writes_what_a_crashed_one_could_not(tmp_path):
    BackgroundWriter(Disk(is_stalled=True).append, tmp_path / "spool").write(b"last words\n")
    disk = Disk()
    writer = BackgroundWriter(disk.append, tmp_path / "spool")
    writer.write(b"started\n")
    writer.flush()
    assert disk.data == b"last words\nstarted\n"


def test_dropped_lines_are_counted_and_reported():
    disk, lost = Disk(is_stalled=True), MissingLines.lost
    telemetry.configure(node="n1", name="w-n1-0", stream=BackgroundWriter(disk.append))
    for _ in range(MAX_QUEUED + 7):
        logging.getLogger("game").info("hello")
    assert MissingLines.lost == lost + 7
    disk.resumed.set()
    telemetry.flush()
    logging.getLogger("game").info("goodbye")
    telemetry.flush()
    *kept, report, last = disk.data.decode().splitlines()
    assert len(kept) == MAX_QUEUED and "event=log.lines_dropped count=7" in report and "goodbye" in last


def test_an_error_outlasts_a_flood_of_prints_and_a_crash(tmp_path):
    writer = BackgroundWriter(Disk(is_stalled=True).append, tmp_path / "spool")
    for _ in range(MAX_QUEUED + 7):
        writer.write(b"print" * 200 + b"\n")
    writer.write(b"incident\n", is_urgent=True)
    assert (tmp_path / "spool").read_bytes().endswith(b"incident\n")


def test_a_full_disk_loses_lines_and_not_the_writer():
    written, lost = [], MissingLines.lost

    def append(data):
        if data == b"first":
            raise OSError("no space")
        written.append(data)

    writer = BackgroundWriter(append)
    for text in (b"first", b"second"):
        writer.write(text)
        writer.flush()
    assert written == [b"second"] and MissingLines.lost == lost + 1


def test_a_forked_process_writes_for_itself(monkeypatch: pytest.MonkeyPatch):
    threads = []
    writer = BackgroundWriter(lambda data: threads.append(threading.current_thread()))
    monkeypatch.setattr(os, "getpid", lambda: 1)
    writer.write(b"from a child")
    writer.flush()
    assert threads == [threading.current_thread()]
