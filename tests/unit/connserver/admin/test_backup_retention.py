"""Which moments a directory of backups offers, and which of them stay as it ages."""

from __future__ import annotations

import random
from dataclasses import replace
from unittest.mock import Mock

import pytest

from connserver.admin.backup.catalog import Catalog
from connserver.admin.backup.directory import BackupDirectory
from connserver.admin.backup.job import housekeeping
from connserver.admin.backup.retention import Window, expired
from connserver.admin.backup.verify_chain import missing_files
from connserver.config import BackupConfig
from connserver.errors import ClusterError
from tests.support.backup_names import DAY_S, HOUR_S, N1, NOON, NamedBackups

DAILY = BackupConfig(every_hours=24)


@pytest.mark.parametrize("seed", range(4))
def test_every_moment_of_the_window_stays_and_old_data_leaves(seed):
    chance = random.Random(seed)
    config = BackupConfig(every_hours=(24, 1)[seed % 2], keep=3, keep_steps_hours=12)
    backups, marks = NamedBackups(config), []
    for _ in range(6 * 24):
        backups.play(0.5)
        match chance.randrange(30):
            case 0:
                backups.start_chain()
            case 1:
                marks.append(backups.restore())
            case 2 | 3:
                marks.append(backups.mark("reload game"))
        backups.play(0.5)
        backups.clean_up()
        catalog, now = backups.catalog(), backups.now
        offered = {moment.time for moment in catalog.moments}
        assert {time for time in backups.steps if time > now - 12 * HOUR_S} <= offered
        assert {time for time in marks if time > now - 3 * DAY_S} <= offered
        hours = {time // HOUR_S for time in backups.steps if time > now - 3 * DAY_S}
        assert hours <= {time // HOUR_S for time in offered}
        assert all(each.time > now - 4 * DAY_S - HOUR_S for each in (*catalog.fulls, *catalog.increments))
        assert all(each.is_merged or each.time > now - 14 * HOUR_S for each in catalog.increments)
        assert len(catalog.fulls) <= 8 + 2 * len(catalog.chains)
        assert not [*missing_files(catalog)]


def test_hourly_backups_keep_the_daily_ones_of_the_week():
    days = [N1.name(NOON - day * DAY_S) for day in range(1, 7)]
    hours = [N1.name(NOON + hour * HOUR_S) for hour in range(10)]
    catalog = Catalog.of([*days, *hours], "game")
    assert expired(catalog, BackupConfig(every_hours=1), NOON + 9 * HOUR_S) == hours[1:3]


def test_keep_counts_scheduled_backups_of_any_age():
    weeks = [N1.name(NOON + week * 7 * DAY_S) for week in range(-4, 1)]
    extra = [N1.name(NOON + second) for second in range(1, 5)]
    config = BackupConfig(every_hours=168, keep=4)
    assert expired(Catalog.of([*weeks, *extra], "game"), config, NOON + 9) == weeks[:1]


def test_a_clock_that_jumps_a_year_ahead_costs_one_day():
    backups = NamedBackups(DAILY).play(20)
    backups.clean_up()
    before = set(backups.names)
    backups.now += 365 * DAY_S
    backups.play(0.5).clean_up()
    assert before <= backups.names


def test_files_from_a_wrong_clock_displace_no_others():
    names = [N1.name(NOON + days * DAY_S) for days in (-2, -1, 0, 36_500)]
    catalog = Catalog.of(names, "game")
    assert N1.latest(names, NOON) == catalog.moment_at(None).full == names[2]
    assert expired(catalog, replace(DAILY, keep=2), NOON) == names[:1]


def test_a_full_disk_keeps_the_newest_moment_and_what_a_restore_replaced():
    backups = NamedBackups(replace(DAILY, keep=1, keep_days=7)).play(30)
    replaced = backups.restore()
    backups.play(50).clean_up(Window(0, 0))
    times = [moment.time for moment in backups.catalog().moments]
    assert (times[0], times[-1]) == (replaced, backups.now) and times[1] > backups.now - DAY_S


def test_a_full_disk_keeps_the_steps_of_a_base_that_is_being_written():
    backups = NamedBackups(DAILY).play(1)
    backups.start_chain()
    unfinished = backups.catalog().fulls[-1].name
    backups.names.remove(unfinished)
    backups.play(0.5).clean_up(Window(0, 0))
    backups.names.add(unfinished)
    assert backups.catalog().moment_at(None).time == backups.now


def test_a_server_that_started_empty_is_neither_chosen_nor_removes_the_real_backups():
    real = NamedBackups(DAILY).play(2).names
    empty = NamedBackups(replace(DAILY, keep=1), replace(N1, cluster_id="ffffffff")).play(72)
    empty.names |= real
    empty.clean_up()
    assert real <= empty.names
    with pytest.raises(ClusterError, match=r"0123abcd.*ffffffff.*--cluster-id"):
        Catalog.of(empty.names, "game").of_game()


def test_the_id_of_replaced_data_selects_nothing_newer():
    backups = NamedBackups(DAILY).play(1)
    replaced = backups.restore()
    backups.play(1).restore()
    assert backups.catalog().of_game(N1.cluster_id).moment_at(None).time == replaced


def test_a_gap_ends_the_moments_unless_a_merged_increment_bridges_it():
    backups = NamedBackups(DAILY).play(2.5)
    lost = backups.catalog().increments[4]
    broken = backups.catalog().without({lost.name})
    assert broken.moment_at(None).time == lost.first / 1000
    assert "a step is missing" in next(missing_files(broken))
    backups.clean_up()
    bridged = backups.catalog().without({lost.name})
    route = bridged.route(bridged.moment_at(None))
    assert route[-1].time == backups.now
    assert [each.is_merged for each in route] == [True, True, False, False, False, False]


def test_a_full_disk_keeps_the_last_update_if_its_history_is_small(tmp_path, monkeypatch):
    backups = NamedBackups(DAILY).play(30)
    backups.mark("reload old")
    updated_at = backups.play(30).mark("reload new")
    backups.play(0.5).clean_up()
    directory = BackupDirectory(tmp_path, N1)
    directory.create()
    for name in backups.names:
        (tmp_path / name).touch()
    monkeypatch.setattr(housekeeping, "MIN_TRIM_BYTES", 20 * housekeeping.BLOCK_BYTES)
    monkeypatch.setattr(housekeeping.shutil, "disk_usage", lambda _: Mock(total=1 << 30, free=0))
    housekeeping.Housekeeping(DAILY, directory, Mock(damaged=set())).make_room(backups.now)
    assert [mark.label for mark in directory.catalog().marks] == ["reload new"]
    assert directory.catalog().moment_at(updated_at).time == updated_at
