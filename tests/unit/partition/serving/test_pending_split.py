"""A primary splits its group when nothing from it is in flight, or gives up after a timeout."""

from __future__ import annotations

from pathlib import Path

import pytest

from connserver.cluster.messages import OpenStream, OutboxBatch, StreamAck, StreamOpened, StreamProbe
from connserver.errors import Retryable
from connserver.protocol.ids import Groups, even_groups
from partition.serving.pending_split import BACKLOG_TIMEOUT_S, MAX_WAIT_S, SPLIT_TIMEOUT_S
from tests.support.primary import GRANT, PrimaryHarness, name_in

HALVES = Groups((0, 32_768))


@pytest.fixture
def primary(tmp_path: Path) -> PrimaryHarness:
    made = PrimaryHarness(tmp_path)
    made.open()
    made.login()
    return made


def split(primary: PrimaryHarness, groups: Groups = HALVES) -> list[str]:
    """Ask for it; returns what is called at the end."""
    ended: list[str] = []
    primary.worker.split(groups, 5, lambda: ended.append("divided"))
    primary.loop.run()
    return ended


def test_it_waits_until_the_gateways_have_everything(primary: PrimaryHarness) -> None:
    primary.taken()
    before, ended = len(primary.log.entries), split(primary)
    probes = [message for _, message in primary.taken() if isinstance(message, StreamProbe)]
    assert probes and not primary.group.splitter.known
    primary.worker.receive(b"gw", StreamAck(GRANT, probes[-1].last))
    primary.loop.run(0.01)
    assert primary.group.splitter.known == [0, 32_768] and not ended and not primary.log.replies
    primary.worker.resume()  # a Role says that there is no handoff
    primary.call("count.new", id=1)
    assert len(primary.log.entries) == before + 1, "nothing is executed after the division"
    primary.commit()
    assert ended == ["divided"] and primary.log.drains == 0
    assert [(reply.result, reply.error) for reply in primary.log.replies] == [({"group": 1}, "")]


def test_commands_are_refused_while_players_wait_for_the_split(primary: PrimaryHarness) -> None:
    """Otherwise `group split`, which measures the pause with commands, would leave this part out."""
    split(primary)
    primary.worker.run_command(6, dict)
    assert [(reply.number, reply.code) for reply in primary.log.replies] == [(6, Retryable.code)]


def test_the_split_is_abandoned_if_a_gateway_is_silent(primary: PrimaryHarness) -> None:
    ended = split(primary)
    primary.call("count.new", id=1)
    assert primary.worker.queue.all_committed, "nothing new is executed"
    primary.loop.run(SPLIT_TIMEOUT_S + 0.01)
    (reply,) = primary.log.replies
    assert "a gateway did not acknowledge the messages of" in reply.error and not ended
    primary.open(received=primary.worker.queue.commit)
    primary.call("count.new", id=1)
    primary.commit()
    assert primary.replies()[-1][1] == 0


def test_a_later_attempt_waits_longer_for_a_busy_gateway(primary: PrimaryHarness) -> None:
    for _ in range(2):
        split(primary)
        primary.loop.run(1.5 * SPLIT_TIMEOUT_S)
    primary.ack(10)
    primary.loop.run(0.01)
    assert primary.group.splitter.known


def test_input_that_was_accepted_earlier_may_take_long(primary: PrimaryHarness) -> None:
    until = primary.loop.now + 2.0

    def run_slice() -> bool:
        primary.loop.now += 0.02
        return primary.loop.now >= until

    primary.ack(10)
    primary.worker._execute(run_slice)
    split(primary)
    primary.loop.run(2.05)
    primary.commit()
    primary.loop.run(0.01)
    assert primary.group.splitter.known


class TestCallsToABusyGroup:
    GROUPS = Groups((0, 32_768, 16_384))

    @pytest.fixture
    def primary(self, tmp_path: Path) -> PrimaryHarness:
        """Group 1 has yet to confirm four calls."""
        pair = PrimaryHarness(tmp_path, groups=2)
        pair.open()
        pair.login(name_in(0, 2))
        for number in range(4):
            pair.call("count.elsewhere", name=name_in(1, 2), id=number + 1)
            pair.commit()
        pair.ack(99)
        assert len(pair.group.outbox.pending(1)) == 4
        return pair

    def wait(self, primary: PrimaryHarness, seconds: float) -> None:
        for _ in range(round(seconds * 10)):
            primary.ack(99)
            primary.loop.run(0.1)
            primary.commit()

    @pytest.mark.parametrize(("gap_s", "is_split"), [(3.0, True), (MAX_WAIT_S / 3, False)])
    def test_the_split_waits_while_they_are_confirmed(
        self, primary: PrimaryHarness, gap_s: float, is_split: bool
    ) -> None:
        split(primary, self.GROUPS)
        for number in primary.group.outbox.pending(1):
            self.wait(primary, gap_s)
            primary.worker.outbox_acked(1, number)
        self.wait(primary, 0.3)
        assert bool(primary.group.splitter.known) == is_split

    @pytest.mark.parametrize("is_served", [True, False])
    def test_players_do_not_wait_for_a_group_that_is_down(
        self, primary: PrimaryHarness, is_served: bool
    ) -> None:
        if is_served:
            self.wait(primary, BACKLOG_TIMEOUT_S + 1)
        else:
            primary.group.outbox.unserved_s = lambda group: 0.0
        split(primary, self.GROUPS)
        self.wait(primary, SPLIT_TIMEOUT_S + 0.1)
        assert "another group did not acknowledge" in primary.log.replies[0].error


def test_other_groups_must_know_it_before_they_send_something(tmp_path: Path) -> None:
    pair = PrimaryHarness(tmp_path, groups=2)
    pair.open()
    pair.login(name_in(0, 2))
    pair.ack(10)
    split(pair, Groups((0, 32_768, 16_384)))
    pair.commit()
    pair.backup.resume(pair.worker.queue.commit)
    pair.backup.store.keep(0, 16_383)
    after = PrimaryHarness(tmp_path, groups=2, backup=pair.backup)
    after.worker.receive(b"g1", OpenStream("group:1", 88, GRANT, 0))
    after.loop.run()
    (opened,) = [message for _, message in after.taken() if isinstance(message, StreamOpened)]
    assert opened.groups == [0, 32_768, 16_384]
    after.worker.receive(b"g1", OutboxBatch(GRANT, 1, 0, 1, [1], [b""], 0, len(even_groups(2))))
    assert after.group.outbox.cursor(1) == 0, "it is not even read"


def test_a_repeated_request_splits_nothing_again(tmp_path: Path) -> None:
    """A new worker serves the rest of the group. What the new group has written since then must stay."""
    pair = PrimaryHarness(tmp_path)
    pair.open()
    pair.ack(10)
    split(pair)
    pair.commit()
    pair.backup.resume(pair.worker.queue.commit)
    pair.backup.store.keep(0, 32_767)
    after = PrimaryHarness(tmp_path, backup=pair.backup)
    after.open()
    after.ack(10)
    before = len(after.log.entries)
    split(after)
    assert [(reply.result, reply.error) for reply in after.log.replies] == [({"group": 1}, "")]
    assert len(after.log.entries) == before
