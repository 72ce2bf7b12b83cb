"""A primary splits its group when nothing from it is in flight, or gives up after a timeout."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest

from connserver.cluster.messages import OpenStream, OutboxBatch, StreamOpened, StreamProbe
from connserver.errors import Retryable
from connserver.protocol.ids import Groups
from partition.serving.pending_split import BACKLOG_TIMEOUT_S, MAX_WAIT_S, POLL_INTERVAL_S, SPLIT_TIMEOUT_S
from tests.support.primary import GRANT, PrimaryHarness, name_in

TWO_GROUPS = Groups((0, 32_768))
"""The first partition of each group after a split of the only one."""
THREE_GROUPS = Groups((0, 32_768, 16_384))
"""The groups after a split of the first of two."""

SPLIT_REQUEST = 5
OTHER_REQUEST = 6
ALL_OUTPUTS = 99
"""A higher number than that of any output in these tests."""
NEXT_POLL_S = 2.5 * POLL_INTERVAL_S


@pytest.fixture
def primary(tmp_path: Path) -> PrimaryHarness:
    """The only group. Its gateway has yet to acknowledge the reply to a login, so a split has to wait."""
    primary = PrimaryHarness(tmp_path)
    primary.open()
    primary.login()
    return primary


def request_split(primary: PrimaryHarness, groups: Groups = TWO_GROUPS) -> Mock:
    """Send the operator's request, and return the callback with which the primary ends its grant."""
    end_grant = Mock()
    primary.worker.split(groups, SPLIT_REQUEST, end_grant)
    primary.loop.run()
    return end_grant


def has_split(primary: PrimaryHarness) -> bool:
    """Whether the split has been executed. It may not have committed."""
    return bool(primary.group.splitter.known)


def assert_new_group_is_reported(primary: PrimaryHarness) -> None:
    (reply,) = primary.log.replies
    assert reply.error == ""
    assert reply.result == {"group": 1}


# --- waiting for a gateway ---


def test_the_split_waits_until_the_gateways_have_everything(primary: PrimaryHarness) -> None:
    request_split(primary)
    assert not has_split(primary)

    probes = [message for _, message in primary.taken() if isinstance(message, StreamProbe)]
    assert probes, "the primary asks for the missing acknowledgement"
    primary.ack(probes[-1].last)
    primary.loop.run(NEXT_POLL_S)
    assert primary.group.splitter.known == list(TWO_GROUPS.firsts)


def test_the_split_is_the_last_entry_and_its_commit_ends_the_grant(primary: PrimaryHarness) -> None:
    entries_before = len(primary.log.entries)
    end_grant = request_split(primary)
    primary.ack(ALL_OUTPUTS)
    primary.loop.run(NEXT_POLL_S)
    assert has_split(primary)
    assert not primary.log.replies
    end_grant.assert_not_called()

    primary.worker.resume()  # as after each Role that announces no handoff
    primary.call("count.new", id=1)
    primary.commit()
    assert len(primary.log.entries) == entries_before + 1, "the call was not executed"
    end_grant.assert_called_once()
    assert primary.log.drains == 0, "this is no handoff"
    assert_new_group_is_reported(primary)


def test_a_split_after_a_cancelled_handoff_ends_the_grant_too(primary: PrimaryHarness) -> None:
    primary.worker.drain()
    primary.loop.run()
    primary.commit()
    assert primary.worker.is_drained
    primary.worker.resume()

    end_grant = request_split(primary)
    primary.ack(ALL_OUTPUTS)
    primary.loop.run(NEXT_POLL_S)
    primary.commit()
    assert has_split(primary)
    end_grant.assert_called_once()


def test_commands_are_refused_while_players_wait_for_the_split(primary: PrimaryHarness) -> None:
    """Otherwise `group split`, which measures the pause with commands, would leave this part out."""
    request_split(primary)
    primary.worker.run_command(OTHER_REQUEST, operate=Mock())
    (reply,) = primary.log.replies
    assert reply.number == OTHER_REQUEST
    assert reply.code == Retryable.code


def test_the_split_is_abandoned_if_a_gateway_is_silent(primary: PrimaryHarness) -> None:
    end_grant = request_split(primary)
    primary.call("count.new", id=1)
    assert primary.worker.queue.all_committed, "nothing new is executed"

    primary.loop.run(SPLIT_TIMEOUT_S + NEXT_POLL_S)
    (reply,) = primary.log.replies
    assert "a gateway did not acknowledge the messages of" in reply.error
    end_grant.assert_not_called()

    # The gateway returns and resends the call, which the group now serves.
    primary.open(received=primary.worker.queue.commit)
    primary.call("count.new", id=1)
    primary.commit()
    _, status = primary.replies()[-1]
    assert status == 0


def test_a_later_attempt_waits_longer_for_a_busy_gateway(primary: PrimaryHarness) -> None:
    request_split(primary)
    primary.loop.run(1.5 * SPLIT_TIMEOUT_S)
    assert len(primary.log.replies) == 1, "the first attempt has given up"

    request_split(primary)
    primary.loop.run(1.5 * SPLIT_TIMEOUT_S)
    primary.ack(ALL_OUTPUTS)
    primary.loop.run(NEXT_POLL_S)
    assert has_split(primary)


def test_input_that_was_accepted_earlier_may_take_long(primary: PrimaryHarness) -> None:
    duration_s = 10 * SPLIT_TIMEOUT_S
    finished_at = primary.loop.now + duration_s

    def run_slice() -> bool:
        """Use up a time slice, and return whether the input is finished."""
        primary.loop.now += 0.02
        return primary.loop.now >= finished_at

    primary.ack(ALL_OUTPUTS)
    primary.worker._execute(run_slice)
    request_split(primary)
    primary.loop.run(duration_s + 0.05)
    primary.commit()
    primary.loop.run(NEXT_POLL_S)
    assert has_split(primary)


# --- waiting for another group ---


@pytest.fixture
def sender(tmp_path: Path) -> PrimaryHarness:
    """Group 0 of two. Its gateway has everything, but group 1 has yet to confirm four calls."""
    sender = PrimaryHarness(tmp_path, groups=2)
    sender.open()
    sender.login(name_in(group=0, groups=2))
    for number in (1, 2, 3, 4):
        sender.call("count.elsewhere", name=name_in(group=1, groups=2), id=number)
        sender.commit()
    sender.ack(ALL_OUTPUTS)
    assert len(sender.group.outbox.pending(target=1)) == 4
    return sender


def run_for(primary: PrimaryHarness, seconds: float) -> None:
    """Let time pass, in which the gateway and the log answer promptly."""
    for _ in range(round(seconds / 0.1)):
        primary.ack(ALL_OUTPUTS)
        primary.loop.run(0.1)
        primary.commit()


def confirm_calls(sender: PrimaryHarness, every_s: float) -> None:
    for number in sender.group.outbox.pending(target=1):
        run_for(sender, every_s)
        sender.worker.outbox_acked(target=1, upto=number)
    run_for(sender, SPLIT_TIMEOUT_S + 0.1)


def assert_split_fails_quickly(sender: PrimaryHarness) -> None:
    request_split(sender, THREE_GROUPS)
    run_for(sender, SPLIT_TIMEOUT_S + 0.1)
    (reply,) = sender.log.replies
    assert "another group did not acknowledge" in reply.error


def test_the_split_waits_while_a_busy_group_confirms_calls(sender: PrimaryHarness) -> None:
    request_split(sender, THREE_GROUPS)
    confirm_calls(sender, every_s=3.0)  # in all, longer than BACKLOG_TIMEOUT_S
    assert has_split(sender)


def test_the_wait_is_limited_even_if_the_backlog_shrinks(sender: PrimaryHarness) -> None:
    request_split(sender, THREE_GROUPS)
    confirm_calls(sender, every_s=MAX_WAIT_S / 3)
    assert not has_split(sender)


def test_players_do_not_wait_for_a_group_that_has_long_been_silent(sender: PrimaryHarness) -> None:
    run_for(sender, BACKLOG_TIMEOUT_S + 1)
    assert_split_fails_quickly(sender)


def test_players_do_not_wait_for_a_group_without_a_primary(sender: PrimaryHarness) -> None:
    sender.group.outbox.unserved_s = lambda group: 0.0  # it has just lost its primary
    assert_split_fails_quickly(sender)


# --- after the split ---


def primary_after_split(folder: Path, groups: Groups) -> PrimaryHarness:
    """Split group 0 so that these groups result, and return the next primary of what remains of it."""
    former = PrimaryHarness(folder, groups=len(groups) - 1)
    former.open()
    former.login(name_in(group=0, groups=former.groups))
    former.ack(ALL_OUTPUTS)
    request_split(former, groups)
    former.backup.resume(former.commit())
    former.backup.store.keep(*groups.partitions(0))
    return PrimaryHarness(folder, groups=former.groups, backup=former.backup)


def test_other_groups_must_know_of_the_split_before_they_send_something(tmp_path: Path) -> None:
    primary = primary_after_split(tmp_path, THREE_GROUPS)
    primary.worker.receive(b"g1", OpenStream(sender="group:1", boot=88, grant=GRANT, received=0))
    primary.loop.run()
    (opened,) = [message for _, message in primary.taken() if isinstance(message, StreamOpened)]
    assert opened.groups == list(THREE_GROUPS.firsts)

    outdated = OutboxBatch(GRANT, number=1, acked=0, source=1, numbers=[1], bodies=[b""], round=0, groups=2)
    primary.worker.receive(b"g1", outdated)
    assert primary.group.outbox.cursor(source=1) == 0, "the message is not accepted"


def test_a_repeated_request_splits_nothing_again(tmp_path: Path) -> None:
    """A second split would overwrite what the new group has written since the first."""
    primary = primary_after_split(tmp_path, TWO_GROUPS)
    primary.open()
    primary.ack(ALL_OUTPUTS)
    entries_before = len(primary.log.entries)
    request_split(primary)
    assert_new_group_is_reported(primary)
    assert len(primary.log.entries) == entries_before
