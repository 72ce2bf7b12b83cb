"""Which processes are ended, and with which signals; tested with fake processes."""

from __future__ import annotations

import signal
from dataclasses import dataclass, field
from pathlib import Path

import psutil
import pytest

from connserver.errors import StorageError
from connserver.storage import orphans
from connserver.storage.account import Account
from connserver.storage.orphans import names_unknown_process, terminate_orphans

pytestmark = pytest.mark.posix("on Windows, PostgreSQL ends with its supervisor")

OURS = Path("/state/pg18")
ACCOUNT = Account("somebody", 1234, 1234, foreign=False)


@dataclass
class FakeProcess:
    """A fake process, which exits at the signals in `ends_at`."""

    pid: int
    folder: str = str(OURS)
    program: str = "/anywhere/bin/postgres"
    parent: int = 1
    ends_at: frozenset[signal.Signals] = field(
        default_factory=lambda: frozenset({signal.SIGINT, signal.SIGTERM, signal.SIGKILL})
    )
    hidden: bool = False
    got: list[signal.Signals] = field(default_factory=list)
    alive: bool = True

    def cwd(self) -> str:
        if self.hidden:
            raise psutil.AccessDenied(self.pid)
        return self.folder

    def exe(self) -> str:
        return self.program

    def ppid(self) -> int:
        return self.parent

    def send_signal(self, number: signal.Signals) -> None:
        self.got.append(number)
        if number in self.ends_at:
            self.alive = False


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> list[FakeProcess]:
    """All fake processes."""
    processes: list[FakeProcess] = []
    monkeypatch.setattr(psutil, "process_iter", lambda: iter([one for one in processes if one.alive]))
    monkeypatch.setattr(orphans, "STEP_S", (0.0, 0.0, 0.0))
    monkeypatch.setattr(orphans.system, "process_links", lambda pid: [])
    return processes


def test_a_server_with_the_same_path_in_a_container_is_spared(machine, monkeypatch, tmp_path):
    real = {20: tmp_path, 21: tmp_path.parent}
    monkeypatch.setattr(orphans.system, "process_links", lambda pid: [real[pid]])
    machine += [FakeProcess(pid, folder=str(tmp_path)) for pid in real]
    assert terminate_orphans([tmp_path], ACCOUNT) == 1 and not machine[1].got


def test_only_postgresql_in_our_directory_is_terminated(machine: list[FakeProcess]) -> None:
    strangers = [
        FakeProcess(10, folder="/state/pg17"),
        FakeProcess(11, folder="/state"),
        FakeProcess(12, folder="/other/state/pg18"),
        FakeProcess(13, folder="/"),
        FakeProcess(14, program="/usr/bin/vim"),
        FakeProcess(15, program="/usr/bin/postgresql-exporter"),
        FakeProcess(16, hidden=True),
    ]
    ours = [
        FakeProcess(20),
        FakeProcess(21, program="/gone/bin/postgres (deleted)"),
        FakeProcess(22, program="/b/initdb"),
    ]
    machine += [*strangers, *ours]
    assert terminate_orphans([OURS], ACCOUNT) == len(ours)
    assert [stranger.got for stranger in strangers] == [[]] * len(strangers)
    assert not any(one.alive for one in ours)


def test_a_postmaster_gets_sigint_and_its_children_no_signal(machine: list[FakeProcess]) -> None:
    postmaster, child, lost = FakeProcess(20), FakeProcess(21, parent=20), FakeProcess(30, parent=1)
    machine += [postmaster, child, lost]
    terminate_orphans([OURS], ACCOUNT)
    assert postmaster.got == [signal.SIGINT, signal.SIGCONT]
    assert child.got[0] == signal.SIGCONT, "no signal of its own before its postmaster is gone"
    assert lost.got == [signal.SIGTERM, signal.SIGCONT]


def test_a_process_that_ignores_signals_is_killed(machine: list[FakeProcess]) -> None:
    machine.append(FakeProcess(20, ends_at=frozenset({signal.SIGKILL})))
    terminate_orphans([OURS], ACCOUNT)
    sent = [number for number in machine[0].got if number != signal.SIGCONT]
    assert sent == [signal.SIGTERM, signal.SIGQUIT, signal.SIGKILL]


def test_a_process_that_does_not_exit_is_an_error(machine: list[FakeProcess]) -> None:
    machine.append(FakeProcess(20, ends_at=frozenset()))
    with pytest.raises(StorageError, match=r"does not exit \(pid 20\)"):
        terminate_orphans([OURS], ACCOUNT)


def test_a_pid_file_is_kept_only_for_a_process_that_cannot_be_inspected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    known = {50: FakeProcess(50, hidden=True), 51: FakeProcess(51, folder="/elsewhere")}

    def process(pid: int) -> FakeProcess:
        if pid not in known:
            raise psutil.NoSuchProcess(pid)
        return known[pid]

    monkeypatch.setattr(psutil, "Process", process)
    file = tmp_path / "postmaster.pid"
    assert not names_unknown_process(file, ACCOUNT)
    for text, unknown in [
        ("50\n/x\n", True),
        ("51\n", False),
        ("52\n", False),
        ("garbage", False),
        ("", False),
    ]:
        file.write_text(text)
        assert names_unknown_process(file, ACCOUNT) == unknown, text
