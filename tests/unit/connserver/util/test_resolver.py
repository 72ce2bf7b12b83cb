"""Names are looked up in threads, within time limits, and the last good addresses are kept."""

from __future__ import annotations

import socket
import subprocess
import sys
from errno import EAFNOSUPPORT
from itertools import pairwise
from pathlib import Path
from threading import Event

import pytest

from connserver.util import resolver
from connserver.util.resolver import REFRESH_INTERVAL_S, RETRY_BACKOFF_S, LookupSchedule, Resolver
from tests.support.fake_dns import FakeDns

NAME = "n1.test"


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> FakeDns:
    monkeypatch.setattr(resolver, "NEGATIVE_CACHE_S", 0)
    return FakeDns(monkeypatch)


def test_cached_addresses_are_used_until_a_lookup_succeeds(names: FakeDns, tmp_path: Path) -> None:
    first, other = Resolver(tmp_path), Resolver(tmp_path)
    assert first.find(NAME) == () == other.known(NAME)
    names.addresses[NAME] = ["10.0.0.1"]
    assert first.find(NAME) == ("10.0.0.1",) == other.known(NAME)
    del names.addresses[NAME]
    assert first.find(NAME) == ("10.0.0.1",) == Resolver(tmp_path).find(NAME)
    names.addresses[NAME] = ["10.0.0.2"]
    assert other.find(NAME) == ("10.0.0.2",) == first.known(NAME)


def test_an_unresponsive_server_blocks_only_callers_without_cached_addresses(
    names: FakeDns, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resolver, "CACHED_TIMEOUT_S", 0.01)
    names.addresses = {NAME: ["10.0.0.1"], "n2.test": ["10.0.0.2"]}
    asking = Resolver()
    assert asking.find(NAME) == ("10.0.0.1",)
    answer = names.held[NAME] = Event()
    assert asking.find(NAME) == ("10.0.0.1",)
    assert asking.find("n2.test") == ("10.0.0.2",)
    waiting = asking.look_up(NAME)
    assert asking.look_up(NAME) is waiting and names.asked.count(NAME) == 2  # one question at a time
    assert Resolver().find(NAME, unknown_s=0.01) == ()
    names.addresses[NAME] = ["10.0.0.3"]
    answer.set()
    assert waiting.result(30) == ("10.0.0.3",) == asking.known(NAME)


def test_a_process_exits_while_a_name_is_looked_up() -> None:
    program = """
import socket, threading
from connserver.util.resolver import Resolver
asked = threading.Event()
socket.getaddrinfo = lambda *_, **__: asked.set() or threading.Event().wait()
Resolver().look_up("n1.test")
asked.wait()
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


def test_a_failed_lookup_is_cached_briefly(names: FakeDns, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resolver, "NEGATIVE_CACHE_S", 60)
    asking = Resolver()
    assert asking.find(NAME) == () == asking.find(NAME)
    assert names.asked == [NAME]


def test_a_damaged_file_is_ignored(names: FakeDns, tmp_path: Path) -> None:
    for content in (b"", b"\xff", b"10.0.0.1 n2.test"):
        (tmp_path / NAME).write_bytes(content)
        assert Resolver(tmp_path).known(NAME) == ()


def test_of_several_addresses_the_one_that_accepts_connections_is_used(
    names: FakeDns, monkeypatch: pytest.MonkeyPatch
) -> None:
    silent, refusing, accepting, other = "fd00::1", "fd00::2", "10.0.0.3", "10.0.0.4"
    listening = {accepting, other}

    def connect(address: tuple[str, int], timeout: float) -> socket.socket:
        if address[0] == refusing:
            raise ConnectionRefusedError
        if address[0] not in listening:
            raise TimeoutError
        return socket.socket()

    monkeypatch.setattr(socket, "create_connection", connect)
    names.addresses[NAME] = [silent, refusing, accepting, other]
    asking = Resolver()
    assert asking.find(NAME, 9400)[0] == accepting
    names.addresses[NAME].reverse()
    assert asking.find(NAME, 9400)[0] == accepting  # what works is not changed
    listening.discard(accepting)
    assert asking.find(NAME, 9400)[0] == other
    listening.clear()
    assert asking.find(NAME, 9400)[0] == refusing  # its host runs, and the process will
    assert sorted(asking.known(NAME)) == sorted(names.addresses[NAME])


def test_lookups_of_an_unreachable_host_back_off() -> None:
    schedule = LookupSchedule()
    times = [now for now in range(1_000, 1_600) if schedule.connecting(now)]
    gaps = [later - earlier for earlier, later in pairwise(times)]
    assert gaps == [1, 2, 4, 8, *[RETRY_BACKOFF_S.longest] * (len(gaps) - 4)]
    assert schedule.connecting(times[-1] + REFRESH_INTERVAL_S) and schedule.connecting(
        times[-1] + REFRESH_INTERVAL_S + 1
    )


def test_the_processes_of_a_machine_refresh_a_name_together() -> None:
    one, other = LookupSchedule(), LookupSchedule()
    assert one.connecting(1_000) and other.connecting(1_000)
    assert not one.tick(1_000 + REFRESH_INTERVAL_S - 1, 1_000, is_known=True)
    assert one.tick(1_000 + REFRESH_INTERVAL_S, 1_000, is_known=True)
    assert not other.tick(
        1_001 + REFRESH_INTERVAL_S, 1_000 + REFRESH_INTERVAL_S, is_known=True
    )  # it has the answer
    assert other.tick(1_002 + REFRESH_INTERVAL_S, 1_000 + REFRESH_INTERVAL_S, is_known=False)


def test_the_wildcard_address_depends_on_ipv6_support(monkeypatch: pytest.MonkeyPatch) -> None:
    assert Resolver().own_address("::") == "::"

    def refuse(family: int, kind: int) -> None:
        assert family == socket.AF_INET6
        raise OSError(EAFNOSUPPORT, "Address family not supported by protocol")

    monkeypatch.setattr(socket, "socket", refuse)
    assert Resolver().own_address("::") == "0.0.0.0"
