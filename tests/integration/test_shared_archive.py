"""Three machines share the embedded PostgreSQL, which moves when its machine dies or leaves."""

from __future__ import annotations

import os
import shutil
import signal
import time
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import psycopg
import pytest

from connserver.storage.connection import Bounds, connect
from connserver.storage.embedded import DATA_FOLDER, embedded_dsn
from tests.failures.database import Database
from tests.support.cluster import PATIENT, new_cluster, usual_settings, wait_for
from tests.support.counting import alerts, groups, play, succeed
from tests.support.ports import free_ports

pytestmark = pytest.mark.slow

OPEN = "[auth]\nallow_anonymous = true\n"


@pytest.fixture
def machines(request):
    """Each has a loopback address and a state directory. A group from a split has no complete log."""
    with ExitStack() as stack:
        all_ = [stack.enter_context(new_cluster(nodes=1, database=False)) for _ in range(3)]
        text = f'[cluster]\nname = "test"\npartition_groups = 1\n[storage]\nhistory_days = 1\n{PATIENT}{OPEN}'
        text += f'[[plugins]]\npath = "{Path(__file__).with_name("counter")}"\n'
        more = getattr(request, "param", "")
        text += more + usual_settings(more)
        port = free_ports(1)[0]
        for number, machine in enumerate(all_, 1):
            text += f'[[nodes]]\nname = "n{number}"\nhost = "127.{port % 250}.9.{number}"\n'
            text += f'gateways = ["127.0.0.1:{machine.ports[0]}"]\n'
        succeed(all_[0], "keygen")
        for number, machine in enumerate(all_, 1):
            machine.file.write_text(text)
            (machine.folder / "local.toml").write_text(f'node = "n{number}"\n')
            if number > 1:
                shutil.copy(all_[0].folder / "cluster.secret", machine.folder)
        for machine in all_[1:]:
            machine.start()
        assert play(all_[0].up()) == {1}
        wait_for("all processes", all_[0].in_full)
        succeed(all_[0], "group", "split", "0", "--yes")
        assert play(all_[1]) == {2}
        yield all_


def history_rows(machine, *options):
    """Make a backup as soon as that is possible, and count its history."""
    file = str(machine.folder / "game.backup")
    wait_for("a backup", lambda: not machine.cli(*options, "backup", "--history", file).returncode, 20)
    return machine.ask("backup", "check", file)["history_rows"]


def test_the_archive_survives_its_machine_and_a_returning_database_is_set_aside(machines):
    n1, n2, n3 = machines
    assert (rows := history_rows(n3))
    n1.kill()
    assert play(n2) == {3}
    assert "another machine takes over" in n3.cli("backup", str(n3.folder / "early.backup")).stderr
    wait_for("the failover", lambda: "history-left-behind" in alerts(n3), 40)
    assert n3.status()["storage"]["node"] == "n2"
    history_rows(n3)
    with new_cluster(nodes=1, groups=1, plugins=[], more=OPEN) as restored:
        assert play(restored.up("--from", str(n3.folder / "game.backup"))) == {4}

    n2.kill(), n3.kill()
    assert "does not have the current archive" in n3.cli("backup", str(n3.folder / "b.backup")).stderr
    (n1.folder / "local.toml").unlink()  # as on a machine that finds its node by its address
    assert not n1.ask("backup", str(n1.folder / "stale.backup"))["complete"]
    n1.start("--node", "n1")
    wait_for(
        "a refusal",
        lambda: "storage" in n1.named() and "may be outdated" in n1.cli("backup", str(n1.folder)).stderr,
    )
    assert play(n2.up()) == {4}
    (aside,) = wait_for("the old database", lambda: [*n1.folder.glob("state/test/storage/replaced-*")])
    assert str(aside) in "".join(n1.ask("check")["notes"])
    assert history_rows(n1, "--state-dir", str(aside)) == rows


@pytest.mark.timeout(400)
@pytest.mark.parametrize("machines", ["[backup]\nevery_hours = 24\n"], indirect=True, ids=["backups"])
def test_backups_go_on_without_the_holder_and_its_history_returns_with_it(machines):
    n1, n2, n3 = machines

    def database():
        return n3.status()["database"] or {}

    def is_saved(moment):
        age_s = (n3.status()["backups"] or {}).get("local_age_s")
        return age_s is not None and age_s < time.time() - moment

    rows = history_rows(n3)
    n1.kill()
    assert play(n2) == {3}
    fulls = {*n3.folder.glob("state/**/*.backup")}
    wait_for("the failover", lambda: "Start n1" in alerts(n3).get("history-left-behind", ""), 60)
    wait_for("a full backup", lambda: {*n3.folder.glob("state/**/*.backup")} - fulls, 60)
    assert play(n2) == {4}
    wait_for("a step", partial(is_saved, time.time() + 5), 30)

    n1.start()
    wait_for("the handover", lambda: database().get("history_since") == 0, 60)
    assert history_rows(n3) > rows
    wait_for("the end of the alert", lambda: "history-left-behind" not in alerts(n3))


def test_a_planned_move_keeps_the_history(machines):
    n2 = machines[1]
    rows = history_rows(n2)
    succeed(n2, "node", "remove", "n1", "--yes")
    assert n2.status()["storage"]["node"] == "n2" and history_rows(n2) == rows and play(n2) == {3}


def test_all_machines_follow_a_move_to_an_external_database(machines):
    n1, n2, n3 = machines
    rows = history_rows(n2)
    with closing(Database(n2.folder / "external")) as database:
        succeed(n2, "storage", "move", database.dsn, "--yes")
        n1.kill()
        assert play(n3) == {3} and history_rows(n3) > rows


def test_a_hung_server_is_restarted_before_a_failover_would_cost_the_history(machines):
    n1, n2, _ = machines
    rows, before = history_rows(n2), n1.named()["storage"]
    (pid_file,) = n1.folder.glob("state/test/storage/pg*/postmaster.pid")
    os.kill(int(pid_file.read_text().split()[0]), signal.SIGSTOP)
    wait_for("the restart", lambda: n1.named().get("storage", before) != before, 30)
    assert history_rows(n2) == rows


def test_a_damaged_page_leads_to_a_failover(machines):
    n1, n2, _ = machines
    storage = n1.folder / "state/test/storage"
    with connect(embedded_dsn(storage), "test", Bounds()) as connection:
        connection.execute("CREATE TABLE probe (number int)")
        ((file,),) = connection.execute("SELECT pg_relation_filepath('probe')")
        page = bytearray((storage / DATA_FOLDER / file).with_name("1259").read_bytes()[:8192])
        page[-1] ^= 1  # a page of pg_class, with a wrong checksum
        (storage / DATA_FOLDER / file).write_bytes(page)
        with pytest.raises(psycopg.errors.DataCorrupted):
            connection.execute("SELECT FROM probe")
    wait_for("the failover", lambda: n2.status()["storage"]["node"] == "n2", 40)
    assert play(n1) == {3}
    wait_for("the damaged database to be set aside", lambda: [*storage.glob("replaced-*")], 40)


def test_empty_machines_adopt_the_splits_that_one_of_them_restores(machines):
    first, *others = machines
    history_rows(first)
    for machine in machines:
        machine.kill()
    for machine in machines:
        succeed(machine, "reset", "--yes")
    for machine in others:
        machine.start()
    assert play(first.up("--from", str(first.folder / "game.backup"))) == {3}
    wait_for("all processes", first.in_full)
    wait_for("all replicas", lambda: all(each.ready for group in groups(first) for each in group.members))
    assert len(others[0].status()["groups"]) == 2
    first.kill()
    assert play(others[0]) == {4}
