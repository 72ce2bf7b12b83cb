"""`recover` rolls all groups back to a consistent cut from before a split, in a real PostgreSQL."""

from __future__ import annotations

import asyncio
from collections import Counter

import msgpack
import pytest

from connserver.admin.backup.loading import READ_MOMENT, _become
from connserver.cluster.messages import Image
from connserver.errors import AwaitingSplit, StorageError
from connserver.protocol.ids import SPLIT_ERA, Groups, even_groups, object_id, split_base_op
from connserver.storage.outbox_state import CURSOR
from connserver.storage.ownership import ArchiveAccess, take_over
from connserver.storage.schema import ensure_schema
from connserver.transport import sockets
from partition.archive import rounds, sql
from partition.archive.outcomes import Write
from partition.archive.sql import open_snapshot
from partition.kernel.outbox import CURSOR_LOCAL
from partition.objects.groups import GROUPS
from partition.process.archived_groups import split_again
from partition.process.state_loading import LoadedState, StateLoader
from tests.support.bank import Bank

pytestmark = pytest.mark.integration
BEGUN = 2


class ArchivedBank(Bank):
    """Users who pass coins to each other, archived as the groups' archivers do it."""

    def __init__(self, dsn: str, seed: int, begun: int) -> None:
        super().__init__(seed, begun)
        ensure_schema(dsn, "demo", begun)
        self.access = ArchiveAccess(dsn, "c" * 16, has_log=True)
        self.connection = self.access.connect("test", sql.WRITE_BOUNDS)
        self.ops = Counter[int]()
        self.stored: dict[int, Image] = {}

    def archive(self, group: int, round_: int) -> None:
        """Write what has changed in a group."""
        images = [image for image in self.mesh.images() if self.mesh.ranges.of(image.oid) == group]
        self.write(group, round_, images)

    def write(self, group: int, round_: int, images: list[Image]) -> None:
        """Write a group's objects, of which some are gone."""
        before = {oid for oid in self.stored if self.mesh.ranges.of(oid) == group}
        gone = [Image(oid, "", 0, None) for oid in before - {image.oid for image in images}]
        changed = [image for image in images if self.stored.get(image.oid) != image]
        self.ops[group] += 1
        is_new = group >= len(self.mesh.begun)
        op = self.ops[group] + (split_base_op(group) if is_new else 0)
        order = Write(op, 1, 0, [*changed, *gone], False, round_)
        written = sql.write(self.connection, group, SPLIT_ERA if is_new else 1, order)
        assert isinstance(written, sql.Written)
        self.stored = {oid: image for oid, image in self.stored.items() if oid not in before} | {
            image.oid: image for image in images
        }

    def go_back(self) -> None:
        """Roll all groups back to their last consistent cut, and load them as workers do."""
        take_over(self.access, None, [], back=True)
        with open_snapshot(self.access, 0) as snapshot:
            assert snapshot.lacks_split
        split_again(self.access)
        split_again(self.access)  # another worker has found it, too
        self.load(self.mesh.ranges)

    def load(self, groups: Groups) -> None:
        """Load these groups as workers do, and continue from that state."""
        images: list[Image] = []
        for group in groups:
            with open_snapshot(self.access, group) as snapshot:
                assert not snapshot.lacks_split
                images += (image for batch in snapshot.batches() for image in batch)
        self.mesh.continue_from(images, groups)

    def check(self) -> None:
        """Check that each coin exists once, both now and after it is passed on again."""
        for _ in range(3):
            self.mesh.drain()
            assert sorted(coin for purse in self.purses() for coin in purse["coins"]) == list(range(9))
            for player in self.players:
                self.mesh.resume(player)
            self.mesh.drain()
            self.give_all()


def split_bank(dsn: str, seed: int) -> ArchivedBank:
    """A bank with three groups. At the consistent cut it had two, with calls in flight between them."""
    bank = ArchivedBank(dsn, seed, BEGUN)
    bank.give_all()
    for _ in range(20 + seed):
        bank.mesh.deliver()
    assert any(group.outbox.unconfirmed() for group in bank.mesh.members)
    for round_ in (1, 2):
        for group in even_groups(BEGUN):
            bank.archive(group, round_)
        bank.connection.execute("UPDATE cluster SET round_at = round_at - interval '2 seconds'")
        rounds.advance(bank.connection)
    bank.mesh.split(1)
    whole = [image for image in bank.mesh.images() if image.oid >= object_id(32_768, 0)]
    bank.write(1, 3, whole)
    assert any(image.kind == GROUPS for image in whole)
    bank.give_all()
    return bank


@pytest.mark.parametrize("seed", range(5))
def test_nothing_is_lost_or_duplicated(postgres: str, seed: int) -> None:
    bank = split_bank(postgres, seed)
    bank.go_back()
    bank.check()


@pytest.mark.parametrize("groups", [1, 2, 4])
def test_another_cluster_can_start_from_the_cut(postgres: str, groups: int) -> None:
    bank = split_bank(postgres, groups)
    cut = Image(object_id(0, CURSOR_LOCAL + 1), CURSOR, 1, msgpack.packb({"source": 1, "number": 9999}))
    bank.write(0, 3, [*(image for image in bank.mesh.members[0].store.images() if image.oid != cut.oid), cut])
    with bank.connection.transaction():
        _become(
            bank.connection,
            postgres,
            name="other",
            groups=groups,
            cluster_id="c" * 16,
            reserved=0,
            plugin_folders={},
        )
    bank.mesh.begun = even_groups(groups)
    row = bank.connection.execute("SELECT max(archived_op) FROM partition_groups").fetchone()
    assert row is not None and 0 < row[0] < split_base_op(1), (
        "so that the ops of objects grow when it is split"
    )
    bank.load(even_groups(groups))
    bank.check()


class Loader(StateLoader):
    """Loads the state of a new group as its worker does."""

    def __init__(self, access: ArchiveAccess, group: int) -> None:
        self.prepared: list[int] = []
        super().__init__(
            asyncio.new_event_loop(),
            sockets.context(),
            access,
            group,
            "",
            lambda: None,
            lambda: (0, 0),
            lambda why, code: None,
            lambda store: self.prepared.append(len(store)),
            lambda access: None,
        )

    def read(self) -> LoadedState | str:
        """The state, or why there is none yet."""
        try:
            return self._read_archive()
        except StorageError as error:
            return str(error)


@pytest.mark.parametrize("is_late", [False, True])
def test_a_new_group_is_preloaded_before_the_split(postgres: str, is_late: bool) -> None:
    """After the split only the changes since then are read, unless too much time has passed."""
    bank = ArchivedBank(postgres, 1, 1)
    loader = Loader(bank.access, 1)
    assert "no partition group 1" in str(loader.read())
    bank.mesh.members[0].splitter.reserve(even_groups(2))
    bank.archive(0, 2)
    for round_ in range(2, 6):
        if round_ < 4 or not is_late:
            assert loader.read() == str(AwaitingSplit(0))
        bank.give_all()
        bank.mesh.drain()
        bank.archive(0, round_)
        bank.connection.execute("UPDATE cluster SET round_at = round_at - interval '2 seconds'")
        rounds.advance(bank.connection)
    if not is_late:
        loader.read()
    kept, _ = loader._prepared
    bank.mesh.split(0)
    bank.write(0, 6, bank.mesh.images())
    loaded = loader.read()
    assert isinstance(loaded, LoadedState) and loaded.op == split_base_op(1) and loader.prepared
    assert (loaded.store is kept) != is_late
    assert list(loaded.store.images()) == list(bank.mesh.members[1].store.images())


def test_a_split_during_the_preload_is_noticed_at_once(postgres: str) -> None:
    bank = ArchivedBank(postgres, 1, 1)
    bank.mesh.members[0].splitter.reserve(even_groups(2))
    bank.archive(0, 2)

    def split(store: object) -> None:
        bank.give_all()
        bank.mesh.drain()
        bank.mesh.split(0)
        bank.write(0, 2, bank.mesh.images())

    loader = Loader(bank.access, 1)
    loader._on_prepared = split
    loaded = loader.read()
    assert isinstance(loaded, LoadedState), loaded
    assert list(loaded.store.images()) == list(bank.mesh.members[1].store.images())


def test_no_log_replaces_a_split_world(postgres: str) -> None:
    bank = split_bank(postgres, 1)
    with pytest.raises(StorageError, match="a group was split"):
        take_over(bank.access, None, [1])


def test_a_backup_after_a_split_waits_for_a_consistent_cut(postgres: str) -> None:
    bank = ArchivedBank(postgres, 1, 1)

    def has_moment_after(time: object) -> bool:
        row = bank.connection.execute(READ_MOMENT, (time,)).fetchone()
        return row is not None and bool(row[0])

    bank.archive(0, 0)
    assert has_moment_after("now")
    bank.mesh.split(0)
    bank.write(0, 2, bank.mesh.images())
    (now,) = bank.connection.execute("SELECT now()").fetchone() or (None,)
    assert not has_moment_after(now)
    for round_ in (2, 3, 4):
        for group in (0, 1):
            bank.archive(group, round_)
        bank.connection.execute("UPDATE cluster SET round_at = round_at - interval '2 seconds'")
        rounds.advance(bank.connection)
    assert has_moment_after(now)


def test_a_single_group_cluster_has_a_consistent_cut(postgres: str) -> None:
    bank = ArchivedBank(postgres, 1, 1)
    bank.archive(0, 0)
    bank.mesh.split(0)
    bank.write(0, 2, bank.mesh.images())
    bank.go_back()
    bank.check()
