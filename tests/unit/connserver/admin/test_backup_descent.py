"""Which backups count, and which expire, when several servers have run the same game."""

from __future__ import annotations

from dataclasses import replace
from random import Random

import pytest

from connserver.admin.backup.branches import describe_branches
from connserver.admin.backup.catalog import Catalog
from connserver.admin.backup.descent import Descent
from connserver.admin.backup.job.uploads import plan_uploads
from connserver.admin.backup.listing import survey
from connserver.admin.backup.names import Ending, parse_name, records_descent
from connserver.admin.restore.source import Selection, find_endings, select_moment
from connserver.config import BackupConfig
from connserver.errors import ClusterError
from tests.support.backup_names import DAY_S, HOUR_S, N1, NOON, NamedBackups

SHORT = BackupConfig(every_hours=24, keep=1, keep_days=1)


class Bucket:
    """A remote that the servers write to directly. With `is_legacy`, restores leave what 0.8.0 did."""

    def __init__(self, *, is_legacy=False):
        self.names, self.count, self.is_legacy = set(), 0, is_legacy

    def catalog(self):
        return Catalog.of(self.names, "game")

    def start(self, now=NOON):
        self.count += 1
        server = NamedBackups(SHORT, replace(N1, cluster_id=f"{self.count * 40_503 % 65_536:04x}" * 2), now)
        server.id = server.series.cluster_id
        self.names |= server.names
        server.names = self.names
        return server

    def restore(self, now, *, on=None, choose="", listing=None):
        catalog, selection = listing or self.catalog(), Selection(cluster_id=choose)
        former_id = on.id if on else ""
        line, _, _ = select_moment(catalog, selection, former_id)
        endings = [each for each in find_endings(catalog, line, selection) if each.cluster_id != former_id]
        if on:
            self.names.add(on.series.name(now))
            endings.append(Ending(on.id, "former", now))
        server = self.start(now)
        for ending in endings:
            position = round(max(now, ending.time) * 1000)
            if not self.is_legacy:
                self.names.add(server.series.succession_name(position, ending))
            if ending.role != "rival":
                self.names.add(replace(N1, cluster_id=ending.cluster_id).mark_name(position, "restore"))
        return server

    def select(self, present_id="", **selection):
        _, searched, time = select_moment(self.catalog(), Selection(**selection), present_id)
        moment = searched.moment_at(time)
        return moment.cluster_id, moment.time

    def is_replaced(self, server):
        return Descent.of(self.catalog().entries).replacement(server.id) is not None

    def files(self, server):
        entries = map(parse_name, self.names)
        return {each.name for each in entries if each.cluster_id == server.id and not records_descent(each)}


@pytest.mark.parametrize(
    ("is_legacy", "skew_s"), [(True, 60), (False, 60), (False, -9 * DAY_S), (False, 30_000 * DAY_S)]
)
def test_what_a_replaced_server_writes_later_is_another_branch(is_legacy, skew_s):
    bucket = Bucket(is_legacy=is_legacy)
    old = bucket.start().play(1)
    updated_at = old.mark("reload game")
    ended_at = old.play(1).now
    new = bucket.restore(old.now + skew_s).play(1)
    assert not survey(bucket.catalog())[1]
    old.play(3).mark("reload game")
    assert bucket.select() == bucket.select(cluster_id=new.id) == (new.id, new.now)
    assert bucket.select(cluster_id=old.id) == (old.id, old.now)
    assert bucket.select(before="update") == (old.id, updated_at)
    assert bucket.select(before="restore") == (old.id, ended_at)
    assert bucket.is_replaced(old) and not bucket.is_replaced(new)
    chosen, other = describe_branches(survey(bucket.catalog())[1])
    assert new.id in chosen and "payments are NOT included" in other and f"--cluster-id {old.id}" in other
    assert len(bucket.catalog().periods()) == 2


def test_a_successor_whose_clock_is_behind_has_the_latest_update_and_uploads():
    bucket = Bucket()
    old = bucket.start().play(30)
    old.mark("reload game")
    new = bucket.restore(old.now - 1_800)
    new.mark("reload game")
    assert bucket.select(before="update") == (new.id, new.now)
    old_full, new_full = old.series.name(old.now), new.series.name(new.taken_at)
    local = Catalog([parse_name(new_full)], order=[old.id, new.id])
    assert plan_uploads(local, Catalog.of([old_full], "game"), SHORT, new.now, is_continuous=False)


def test_a_machine_whose_clock_is_behind_its_database_uploads():
    server = Bucket().start().play(1)
    local = Catalog.of(server.names, "game")
    plan = plan_uploads(local, Catalog([]), SHORT, server.now - 2 * DAY_S, is_continuous=True)
    assert set(local.files_of(local.moments[-1])) <= {name for batch in plan for name in batch}


def test_a_replaced_server_that_restores_itself_is_one_branch():
    bucket = Bucket()
    old = bucket.start().play(1)
    new = bucket.restore(old.now + 60).play(1)
    for _ in range(2):
        old = bucket.restore(old.play(2).now + 1, on=old)
    assert [each.cluster_id for each in survey(bucket.catalog())[1]] == [new.id, old.id]


def test_a_server_that_boots_with_its_clock_set_back_has_gone_on_too():
    bucket = Bucket()
    old = bucket.start().play(1)
    new = bucket.restore(old.now + 60)
    line = bucket.catalog().of_game().names
    old.now -= 400 * DAY_S
    old.start_chain()
    assert bucket.catalog().of_game().names == line
    files = bucket.files(old)
    new.play(72).clean_up()
    assert bucket.files(old) == files


def test_going_back_to_the_old_server_replaces_the_new_one_and_can_be_undone():
    bucket = Bucket()
    old = bucket.start().play(1)
    new = bucket.restore(old.now + 60).play(1)
    old.play(2)
    back = bucket.restore(old.now + 60, on=new, choose=old.id)
    assert bucket.catalog().of_game().cluster_ids == [old.id, back.id]
    back.play(20).clean_up()
    assert bucket.select(back.id, before="restore") == (new.id, old.now + 60)


@pytest.mark.parametrize("is_legacy", [False, True])
def test_two_replacements_of_one_server_need_a_choice(is_legacy):
    bucket = Bucket(is_legacy=is_legacy)
    old = bucket.start().play(1)
    listing = bucket.catalog()
    first = bucket.restore(old.now + 60)
    second = bucket.restore(old.now + 120, listing=listing)
    with pytest.raises(ClusterError, match=f"several servers.*{first.id}.*{second.id}.*--cluster-id"):
        bucket.select()
    assert {each.cluster_id for each in survey(bucket.catalog())[1]} == {first.id, second.id}


def test_a_restore_by_an_old_server_with_the_previous_release_does_not_win():
    bucket = Bucket()
    old = bucket.start().play(1)
    bucket.restore(old.now + 60)
    bucket.is_legacy = True
    bucket.restore(old.play(1).now + 1, on=old)
    with pytest.raises(ClusterError, match="several servers"):
        bucket.select()


@pytest.mark.parametrize("is_legacy", [False, True])
def test_a_dead_predecessor_expires_but_stays_replaced(is_legacy):
    bucket = Bucket(is_legacy=is_legacy)
    old = bucket.start().play(1)
    second = bucket.restore(old.now + 60).play(1)
    third = bucket.restore(second.now + 60, on=second).play(80)
    for _ in range(2):
        third.clean_up()
    assert not bucket.files(old) | bucket.files(second)
    old.now = third.now + HOUR_S
    old.start_chain()
    assert bucket.select() == (third.id, third.now)


@pytest.mark.parametrize("seed", range(40))
def test_the_chosen_server_wins_and_no_server_expires_one_that_went_on(seed):
    random, bucket = Random(seed), Bucket()
    chosen = bucket.start()
    servers, went_on = [chosen], set()
    for _ in range(40):
        server = random.choice(servers)
        action = random.choice(["play"] * 4 + ["expire"] * 3 + ["replace", "restore", "choose"])
        if action == "play":
            server.step(random.choice([60, HOUR_S, DAY_S]))
            server.take_full()
            went_on.add(server)
        elif action == "expire":
            others = {each: bucket.files(each) for each in went_on | {chosen} if each is not server}
            server.clean_up()
            assert all(bucket.files(each) == files for each, files in others.items())
        elif action == "replace":
            went_on.discard(chosen)
            chosen = bucket.restore(chosen.now + random.choice([60, -HOUR_S, -9 * DAY_S, 9 * DAY_S]))
            servers.append(chosen)
        elif bucket.files(server):
            restored = bucket.restore(server.now + 1, on=server, choose=server.id * (action == "choose"))
            servers[servers.index(server)] = restored
            went_on = set() if action == "choose" else went_on - {server}
            went_on.add(restored)
            if action == "choose" or server is chosen:
                chosen = restored
        assert bucket.select() == (chosen.id, chosen.now)
        assert [each for each in servers if not bucket.is_replaced(each)] == [chosen]
        for each in went_on:
            assert bucket.select(cluster_id=each.id) == (each.id, each.now)
