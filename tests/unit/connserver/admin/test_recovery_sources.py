"""What a group continues from in a new era: the best log or the archive; or what to do first."""

from __future__ import annotations

from dataclasses import replace

import pytest

from connserver.admin.recovery.sources import Archive, LogState, RecoverySource, choose_source
from connserver.errors import ClusterError

REPLICAS = ("n1", "n2", "n3")
ARCHIVE = Archive(era=1, view=3, op=80)


def with_log(
    node: str,
    status: str = "view_change",
    *,
    era: int = 1,
    view: int = 4,
    log_view: int = 3,
    head: int = 100,
    commit: int = 95,
    base: int = 10,
) -> LogState:
    return LogState(node, status, era, view, log_view, head, commit, base)


def lost(node: str, *, era: int = 1, status: str = "recovering") -> LogState:
    return LogState(node, status, era, 0, -1, 0, 0, 0)


def chosen(*states: LogState, archive: Archive = ARCHIVE, **options: str | bool) -> RecoverySource:
    return choose_source(2, REPLICAS, states, archive, **options)  # type: ignore[arg-type]


def refused(*states: LogState, archive: Archive = ARCHIVE, **options: str | bool) -> str:
    with pytest.raises(ClusterError) as caught:
        chosen(*states, archive=archive, **options)
    return str(caught.value)


class TestTheLog:
    def test_the_only_log_is_chosen(self) -> None:
        source = chosen(lost("n1"), with_log("n2"), lost("n3"))
        assert (source.node, source.archive, source.op, source.above) == ("n2", False, 100, (1, 4))
        assert source.loss == (
            "everything up to op 100 is kept; later operations are lost if n1 and n3 had committed any"
        )
        assert source.description == "the log of n2"

    def test_it_is_chosen_again_when_recover_is_repeated(self) -> None:
        begun = with_log("n2", "forming", era=2, view=5, commit=80)
        source = chosen(lost("n1"), begun, lost("n3"))
        assert (source.node, source.archive, source.op, source.above) == ("n2", False, 100, (2, 5))

    def test_nodes_that_were_left_behind_by_a_move_are_no_majority(self) -> None:
        behind = [replace(with_log(name, "following"), needs_recovery=True) for name in ("n1", "n2")]
        source = chosen(*behind, lost("n3"))
        assert (source.node in ("n1", "n2"), source.archive, source.op) == (True, False, 100)
        assert "will continue automatically" in refused(with_log("n1"), behind[1], lost("n3"))

    def test_it_is_chosen_although_the_archive_cannot_be_read(self) -> None:
        source = chosen(lost("n1"), with_log("n2"), lost("n3"), archive=Archive(error="no connection"))
        assert not source.archive and "could not be compared (no connection)" in source.loss

    def test_known_losses_are_counted(self) -> None:
        behind = with_log("n2", head=90, commit=88)
        ahead = LogState("n3", "recovering", 1, 6, -1, 0, 97, 0)
        assert "7 committed operations after it are LOST" in chosen(lost("n1"), behind, ahead).loss

    @pytest.mark.parametrize(
        ("first", "second"),
        [
            (
                with_log("n1", era=1, log_view=9, head=900),
                with_log("n2", era=2, log_view=1, head=5, commit=5, base=0),
            ),
            (with_log("n1", log_view=3, head=900), with_log("n2", log_view=4, head=100)),
            (with_log("n1", head=99), with_log("n2", head=100)),
        ],
        ids=["era", "log_view", "head"],
    )
    def test_the_best_is_by_era_then_log_view_then_head(self, first: LogState, second: LogState) -> None:
        five = ("n1", "n2", "n3", "n4", "n5")
        gone = [lost(name) for name in five[2:]]
        for rows in ([first, second, *gone], [*gone, second, first]):
            assert choose_source(2, five, rows, Archive(era=1, view=1, op=50)).node == "n2"

    def test_the_operator_can_select_a_node_that_has_a_log(self) -> None:
        five = ("n1", "n2", "n3", "n4", "n5")
        rows = [with_log("n1", head=99), with_log("n2"), *map(lost, five[2:])]
        assert choose_source(2, five, rows, ARCHIVE, node="n1").node == "n1"
        with pytest.raises(ClusterError, match="n3 has no log of group 2; nodes that have one: n1, n2"):
            choose_source(2, five, rows, ARCHIVE, node="n3")

    def test_a_log_that_begins_after_the_end_of_the_archive_is_refused(self) -> None:
        words = refused(lost("n1"), with_log("n2", base=90), lost("n3"))
        assert "begins after op 90" in words and "restore a newer backup" in words


class TestTheArchive:
    def test_it_is_chosen_when_no_log_is_left(self) -> None:
        source = chosen(*map(lost, REPLICAS))
        assert (source.archive, source.op) == (True, 80)
        assert "up to op 80 is kept; later operations are lost" in source.loss
        assert "start it first, or continue from the archive" in refused(lost("n1"), lost("n3"))
        assert chosen(lost("n1"), lost("n3"), from_archive=True).archive, "one may be gone for good"
        assert chosen(lost("n3"), from_archive=True).node == "n3", "or two"

    def test_it_is_chosen_when_the_log_does_not_contain_it(self) -> None:
        assert chosen(lost("n1"), with_log("n2", head=70, commit=70), lost("n3")).archive
        older = with_log("n2", log_view=2, commit=79)
        assert chosen(lost("n1"), older, lost("n3")).archive, "its op 80 may be another one"
        assert not chosen(lost("n1"), with_log("n2", log_view=2, commit=80), lost("n3")).archive

    def test_a_complete_log_that_the_operator_names_replaces_it(self) -> None:
        """`recover` in another cluster with this archive has begun era 2 there."""
        logs = [with_log(name, "normal", base=0) for name in REPLICAS]
        later = Archive(era=2, view=3, op=200)
        assert chosen(*logs, archive=later).archive
        source = chosen(*logs, archive=later, node="n1")
        assert (source.archive, source.replaces_archive, source.keeps_era, source.above) == (
            False,
            True,
            False,
            (3, 4),
        )
        assert " the archived data of era 2, up to op 200, is LOST" in source.loss

    def test_a_named_log_that_does_not_contain_it_is_refused(self) -> None:
        words = refused(lost("n1"), with_log("n2", head=70, commit=70), lost("n3"), node="n2")
        assert "does not match the log of n2" in words and "--archive" in words

    def test_it_is_refused_when_a_log_has_more(self) -> None:
        words = refused(lost("n1"), with_log("n2"), lost("n3"), from_archive=True)
        assert "n2 has 15 committed operations" in words and "recover 2 --from n2` keeps them" in words
        assert chosen(lost("n1"), with_log("n2", commit=80), lost("n3"), from_archive=True).archive

    def test_it_is_not_chosen_for_a_node_that_is_only_behind(self) -> None:
        """The other nodes continue without that one, or are only stopped."""
        behind = with_log("n1", head=70, commit=70)
        assert "start n2 and n3 first" in refused(behind)
        assert "continue automatically when n3 is started" in refused(behind, lost("n2"))

    def test_without_it_and_without_a_log_recovery_is_impossible(self) -> None:
        down = Archive(error="no connection")
        words = refused(*map(lost, REPLICAS), archive=down)
        assert "no reachable node has a log" in words and "no connection" in words
        assert "cannot be read" in refused(
            lost("n1"), with_log("n2"), lost("n3"), archive=down, from_archive=True
        )

    def test_if_it_has_a_later_era_than_the_nodes_the_missing_ones_are_needed(self) -> None:
        later = Archive(era=3, view=0, op=200)
        words = refused(lost("n1"), lost("n3"), archive=later)
        assert "in era 3, but n2 may have it; start it first" in words
        source = chosen(lost("n1"), lost("n3"), archive=later, from_archive=True)
        assert (source.archive, source.above) == (True, (3, 0))
        assert chosen(*map(lost, REPLICAS), archive=later).above == (3, 0), "nobody is left to wait for"

    def test_it_is_chosen_when_the_only_log_of_a_new_era_is_lost(self) -> None:
        joined = [lost(name, era=2, status="forming") for name in ("n1", "n3")]
        source = chosen(*joined, lost("n2", status="blank"))
        assert (source.archive, source.above) == (True, (2, 3))
        words = refused(*joined)
        assert "the log of group 2 in era 2, but n2 may have it; start it first" in words
        assert chosen(*joined, from_archive=True).archive

    def test_a_node_that_is_still_copying_has_no_log(self) -> None:
        """The only node that had it crashed."""
        copying = [lost(name, era=2, status="view_change") for name in ("n1", "n3")]
        assert "n2 may have it; start it first" in refused(*copying)
        assert chosen(*copying, lost("n2")).archive

    def test_it_is_chosen_when_it_is_ahead_of_a_healthy_majority(self) -> None:
        fresh = [with_log(name, "normal", log_view=0, head=0, commit=0, base=0) for name in REPLICAS]
        assert chosen(*fresh).archive, "all disks were lost at once, and the group was made anew"


class TestTheArchiveOfAnotherCluster:
    FOREIGN = Archive(era=2, view=3, op=200, is_foreign=True)

    def source(self, *rows: LogState, **more: bool | str) -> RecoverySource:
        return chosen(*rows, archive=self.FOREIGN, **more)

    def test_a_new_cluster_continues_from_it(self) -> None:
        fresh = [with_log(name, "normal", log_view=0, head=0, commit=0, base=0) for name in REPLICAS]
        source = self.source(*fresh)
        assert (source.archive, source.op, source.replaces_archive) == (True, 200, False)
        assert "start it first" in refused(*fresh[:2], archive=self.FOREIGN)
        never_archived = chosen(*fresh, archive=replace(self.FOREIGN, op=0))
        assert never_archived.keeps_era and not never_archived.replaces_archive

    def test_a_cluster_with_logs_goes_on_and_writes_it_again(self) -> None:
        is_complete = [with_log(name, "normal", base=0) for name in REPLICAS]
        for source in (
            self.source(*is_complete),
            self.source(*is_complete, node="n2"),
            self.source(*[with_log(name, "normal", base=90) for name in REPLICAS], served=True),
        ):
            assert (source.archive, source.keeps_era, source.replaces_archive) == (False, True, True)

    def test_one_complete_log_begins_a_new_era(self) -> None:
        source = self.source(lost("n1"), with_log("n2", base=0), lost("n3"))
        assert (source.node, source.keeps_era, source.replaces_archive, source.op) == ("n2", False, True, 100)

    def test_an_incomplete_log_is_not_given_up_unasked(self) -> None:
        rows = [with_log(name, "normal", base=90) for name in REPLICAS]
        assert "only after op 90: restore a backup" in refused(*rows, archive=self.FOREIGN)
        assert self.source(*rows, from_archive=True).archive


class TestGroupsThatNeedNoNewEra:
    def test_a_healthy_majority(self) -> None:
        words = refused(with_log("n1", "normal"), with_log("n2", "normal"), lost("n3"))
        assert "a majority of the nodes of group 2 has its log (n1, n2)" in words

    def test_stopped_nodes(self) -> None:
        assert "start n2 and n3 first" in refused(with_log("n1"))
        assert "can be reached; start n1 and n2 and n3" in refused()

    def test_a_lost_disk_with_another_node_down(self) -> None:
        words = refused(with_log("n1"), lost("n2"))
        assert "continue automatically when n3 is started" in words

    def test_a_group_that_is_being_formed(self) -> None:
        forming = [lost("n1", status="blank"), lost("n2", status="forming"), lost("n3", status="blank")]
        assert "is being formed" in refused(*forming, archive=Archive())
        stuck = replace(forming[0], needs_recovery=True)
        assert chosen(stuck, *forming[1:], archive=Archive()).archive, "who was making it lost its disk"

    def test_one_replica_alone(self) -> None:
        with pytest.raises(ClusterError, match="nothing to recover"):
            choose_source(0, ("n1",), [with_log("n1", "normal")], ARCHIVE)
        assert choose_source(0, ("n1",), [lost("n1")], ARCHIVE).archive
