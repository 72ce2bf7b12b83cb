"""A refilled database receives the history of the one that it has replaced, in a real PostgreSQL."""

import time
from contextlib import ExitStack
from itertools import count
from math import inf
from random import Random

import msgpack
import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from connserver.cluster.feature_levels import KNOWN
from connserver.cluster.messages import ArchiveReplacement, Cause, Image
from connserver.config import Locations
from connserver.errors import StorageError
from connserver.protocol.ids import SPLIT_ERA, object_id, split_base_op
from connserver.storage.awaited_history import (
    begin_wait,
    give_up_wait,
    is_awaited,
    offer_room,
    offered_room,
    read_groups,
)
from connserver.storage.generations import is_handed_over, is_settled
from connserver.storage.history_handover import hand_over
from connserver.storage.history_segments import BOUNDS, clear_history, read_segments, trim_history
from connserver.storage.ownership import ArchiveAccess
from connserver.storage.relocation import relocate
from connserver.storage.replacement import HISTORY_WAIT_S, store_replacement
from connserver.storage.schema import ensure_schema
from connserver.supervisor.disk_watch import DiskWatch
from connserver.supervisor.former_databases import FormerDatabases
from partition.archive import sql
from partition.archive.outcomes import Write
from partition.archive.purge import Purger
from partition.kernel.handlers.causes import new_action
from partition.objects.groups import GROUPS, GROUPS_LOCAL
from tests.support.recorded import reading
from tests.support.storage_config import configured

pytestmark = pytest.mark.integration

START = time.time() - 86_400
ROW_BYTES = 64 << 10


def change(op, called, oid=7):
    at = START + 60 * op
    former = Image(oid, "thing", 1, Random(op).randbytes(ROW_BYTES))
    return op, [Cause(new_action(at, Random(op)).to_bytes(16, "big"), 0, at, 0, "", called, [former], [])]


class Database:
    """Has the changes of one object after op `seam`, up to op `last`."""

    def __init__(self, dsn, seam, last, called):
        ensure_schema(dsn, "demo", 1)
        self.dsn = dsn
        self.connection = ArchiveAccess(dsn, "c" * 16, has_log=True).connect("test", BOUNDS)
        if seam:
            begin_wait(self.connection)
        causes = [(seam, None), *(change(op, called) for op in range(seam + 1, last + 1))]
        if last:
            sql.write(self.connection, 0, 1, Write(last, 1, 0, [], bool(seam), 0, causes))

    def split(self, before, *, whole):
        firsts = [0, 32_768]
        layout = msgpack.packb({"firsts": firsts})
        images = [Image(object_id(first, GROUPS_LOCAL), GROUPS, 1, layout) for first in firsts]
        sql.write(self.connection, 0, 1, Write(before + 1, 1, 0, images, whole, 2, [(before, None)]))

    def write_new_group(self, called):
        op = split_base_op(1) + 1
        _, causes = change(9, called, object_id(32_768, 7))
        sql.write(self.connection, 1, SPLIT_ERA, Write(op, 1, 0, [], True, 2, [(op, causes)]))

    def stored_calls(self):
        return [called for (called,) in self.connection.execute("SELECT called FROM history ORDER BY op")]

    def receive(self, former, room=inf, on_progress=lambda percent: None):
        return hand_over(former.dsn, self.dsn, room, on_progress)

    def changes(self):
        with reading(self.dsn) as history:
            return [*history.stored_changes(7)][::-1]

    def ops(self):
        return [each.position[0] for each in self.changes()]


@pytest.fixture
def database(_postgres_server, postgres):
    numbers = count()
    with psycopg.connect(_postgres_server, autocommit=True) as server, ExitStack() as stack:

        def create(seam, last, called="call"):
            name = f"{conninfo_to_dict(postgres)['dbname']}_{next(numbers)}"
            server.execute(f"CREATE DATABASE {name}")
            stack.callback(server.execute, f"DROP DATABASE {name} WITH (FORCE)")
            created = Database(make_conninfo(_postgres_server, dbname=name), seam, last, called)
            stack.enter_context(created.connection)
            return created

        yield create


def test_each_change_is_readable_once_and_erasures_wait_for_that(database):
    old = database(0, 3, "purged")
    new = database(2, 4)
    purger = Purger(None, None, None, None)
    assert new.ops() == []
    assert "on another machine" in purger._purge(new.connection, [], None)[1]

    def archive_meanwhile(percent):
        sql.write(new.connection, 0, 1, Write(5, 1, 4, [], False, 0, [change(5, "call")]))

    assert new.receive(old, on_progress=archive_meanwhile)
    assert [each.called for each in new.changes()] == ["purged"] * 3 + ["call"] * 2
    assert "on another machine" not in purger._purge(new.connection, [], None)[1]
    assert not new.receive(old)


def test_after_two_failovers_the_histories_join_in_order(database):
    first = database(0, 2)
    second = database(2, 4)
    third = database(4, 6)
    assert not third.receive(first)
    assert third.receive(second)
    assert third.receive(first)
    assert third.ops() == [1, 2, 3, 4, 5, 6]
    assert not is_awaited(third.connection)


def test_a_database_that_was_never_filled_does_not_break_the_chain(database):
    unfilled = database(2, 2)
    unfilled.connection.execute("UPDATE partition_groups SET archived_op = 0; DELETE FROM connserver_seams")
    new = database(2, 3)
    assert new.receive(unfilled)
    assert new.receive(database(0, 2))
    assert new.ops() == [1, 2, 3]


def test_only_a_history_that_leads_to_the_present_becomes_readable(database):
    old = database(0, 2)
    new = database(2, 4)
    old.connection.execute("UPDATE partition_groups SET era = 2")
    assert not new.receive(old)
    old.connection.execute("UPDATE partition_groups SET era = 1; UPDATE cluster SET id = repeat('d', 16)")
    assert not new.receive(old)
    old.connection.execute("UPDATE cluster SET id = repeat('c', 16)")
    clear_history(new.connection)
    new.receive(old)
    assert new.ops() == []


def test_an_interrupted_handover_is_repeated_and_brings_the_newest_rows_that_fit(database):
    old = database(0, 40)
    new = database(39, 42)

    def fail(percent):
        raise OSError("the network is down")

    with pytest.raises(StorageError):
        new.receive(old, on_progress=fail)
    assert new.receive(old, room=20 * ROW_BYTES)
    assert new.ops() == [*range(24, 43)]
    size = sum(segment.size for segment in read_segments(new.connection))
    assert trim_history(new.connection, size / 2, 30, room=0)
    assert new.ops() == [41, 42]


@pytest.mark.parametrize(("former", "waited_s"), [("n1", HISTORY_WAIT_S), ("removed", 100)])
def test_the_holder_waits_for_a_day_unless_the_machine_is_removed(database, tmp_path, former, waited_s):
    new = database(2, 4)
    config = configured(tmp_path)
    watch = DiskWatch(config, Locations(config))
    watch.dsn = new.dsn
    now = int(time.time())
    store_replacement(config, ArchiveReplacement(2, node="n2", since=now, former_holders=("n1",)))
    assert offered_room(new.connection) is None
    assert watch.check(now).database.is_history_awaited
    assert offered_room(new.connection) > 0

    store_replacement(config, ArchiveReplacement(2, node="n2", since=now, former_holders=(former,)))
    usage = watch.check(now + waited_s).database
    assert not usage.is_history_awaited
    assert usage.history_since > START + 86_400
    assert not new.connection.execute("SELECT FROM history").rowcount


@pytest.mark.parametrize("wait", ["none", "given up", "fulfilled"])
def test_an_untrimmed_log_does_not_bring_erased_users_back(database, wait):
    new = database(0, 0)
    if wait != "none":
        begin_wait(new.connection)
    sql.write(new.connection, 0, 1, Write(2, 1, 0, [], True, 0, [change(1, "erased"), change(2, "call")]))
    assert new.ops() == []
    if wait == "fulfilled":
        assert new.receive(database(0, 1, "purged"))
        assert [each.called for each in new.changes()] == ["purged", "call"]
        return
    if wait == "given up":
        give_up_wait(new.connection)
    assert new.stored_calls() == []


def test_a_split_that_a_refill_repeats_keeps_the_history(database):
    old = database(0, 2)
    old.split(2, whole=False)
    old.write_new_group("purged")
    new = database(2, 0)
    new.split(2, whole=True)
    offer_room(new.connection, inf)
    assert offered_room(new.connection) is None
    new.write_new_group("erased")
    assert new.receive(old)
    assert new.stored_calls() == ["call", "call", "purged"]
    assert {group.since for group in read_groups(new.connection)} == {-inf}


def test_a_split_that_a_refill_repeats_does_not_bring_erased_users_back(database):
    new = database(0, 0)
    new.split(2, whole=True)
    new.write_new_group("erased")
    assert new.stored_calls() == []


def test_a_split_during_the_wait_keeps_the_history(database):
    new = database(2, 3)
    new.split(3, whole=False)
    new.write_new_group("call")
    assert new.receive(database(0, 2))
    assert {group.since for group in read_groups(new.connection)} == {-inf}


@pytest.mark.parametrize("inherits", [False, True])
def test_a_move_copies_unpurged_rows_only_with_the_wait(database, inherits):
    source = database(2, 3, "erased")
    with pytest.raises(StorageError, match="other game data"):
        relocate(source.dsn, database(0, 4).dsn, KNOWN, print)
    assert is_awaited(source.connection)
    target = database(2 if inherits else 0, 0)
    relocate(source.dsn, target.dsn, KNOWN, print)
    assert bool(target.stored_calls()) == inherits


@pytest.mark.parametrize("code", ["XX001", "XX002"])
def test_only_damage_of_the_former_database_ends_its_attempts(database, tmp_path, code):
    old = database(0, 2)
    new = database(2, 3)
    damage = f"""
    CREATE FUNCTION damaged() RETURNS bool LANGUAGE plpgsql AS $$ BEGIN RAISE SQLSTATE '{code}'; END $$;
    ALTER TABLE history_groups RENAME TO intact;
    CREATE VIEW history_groups AS SELECT * FROM intact WHERE damaged()
    """
    former = FormerDatabases(tmp_path, "demo", new.dsn, None, is_only_source=True)
    new.connection.execute(damage)
    with pytest.raises(StorageError, match=code):
        former._copy(tmp_path, old.dsn, inf)
    assert not is_settled(tmp_path)
    old.connection.execute(damage)
    former._copy(tmp_path, old.dsn, inf)
    assert is_settled(tmp_path)
    assert not is_handed_over(tmp_path)


def test_a_group_from_a_split_does_not_load_as_empty_during_a_refill(database):
    new = database(2, 2)
    new.connection.execute(sql.INSERT_GROUP, (1, 2, 0, 32_768, 65_535, 0))
    with pytest.raises(StorageError, match="has yet to receive group 1"):
        sql.Snapshot(new.connection, new.dsn, 1)
