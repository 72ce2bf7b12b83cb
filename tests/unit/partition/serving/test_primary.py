"""A primary: when outputs are sent, which are kept, and the end of its grant."""

from pathlib import Path
from typing import Any

import pytest

from connserver.cluster.activity_page import ActivityReader
from connserver.cluster.admin_api.players import ListUserGateways
from connserver.cluster.admin_api.plugins import ReportCrash
from connserver.cluster.codec import encode
from connserver.cluster.messages import (
    OVERLOADED,
    AdminReply,
    AdminRequest,
    Deliver,
    Entry,
    Image,
    OpenStream,
    OutboxAck,
    OutboxBatch,
    OutputBatch,
    OutputKind,
    Refused,
    RequestKind,
    StreamOpened,
    StreamProbe,
    StreamResend,
)
from connserver.errors import TRY_AGAIN
from connserver.protocol.ids import format_oid, named_id
from connserver.protocol.model import unpack
from partition.features.sessions.missed_outputs import MISSED
from partition.kernel.suspects import Suspects
from partition.messages.operations import Send, Update
from partition.objects.store import Store
from partition.serving import retained_outputs
from partition.serving.backup import Backup
from partition.serving.commands.operator_requests import operate_in_turn
from partition.serving.commit_queue import RETRY_S
from partition.serving.gateway_outputs import OPEN_TIMEOUT_S, RECEIPT_INTERVAL_S
from partition.serving.inbound_streams import STREAM_TIMEOUT_S
from partition.serving.primary import ARCHIVED_REPORT_INTERVAL_S, TICK_S
from partition.serving.tick_timer import IDLE_TICK_S, MAX_TICK_CHECKS
from tests.support.primary import GRANT, Archive, PrimaryHarness, name_in

HALL = named_id("room", "hall")


@pytest.fixture
def primary(tmp_path: Path) -> PrimaryHarness:
    made = PrimaryHarness(tmp_path)
    made.open()
    made.login()
    return made


def refuse(primary: PrimaryHarness, first: int = 0) -> None:
    queue = primary.worker.queue
    primary.worker.refused(Refused(GRANT, first or queue.commit + 1, OVERLOADED, queue.commit))
    primary.loop.run()


# --- when outputs are sent ---


def test_a_reply_to_a_write_is_sent_when_its_entry_has_committed(primary: PrimaryHarness) -> None:
    at = primary.worker.queue.commit
    asked = primary.call("count.new", id=1)
    assert primary.replies() == [] and primary.log.submits[-1][0] == at + 1
    primary.worker.committed(at + 1)
    (outputs,) = primary.outputs()
    assert outputs.answers == [asked] and (outputs.op, outputs.view) == (at + 1, 4)
    assert primary.archive.ops[-1] == at + 1


@pytest.mark.parametrize("msg", ["ping", "nonsense", "count.fail", "methods"])
def test_replies_to_reads_and_errors_are_sent_after_a_barrier(primary: PrimaryHarness, msg: str) -> None:
    asked = primary.call(msg)
    assert primary.replies() == []
    assert len(primary.log.barriers) == 1 and len(primary.log.entries) == 1
    primary.pass_barrier()
    assert [sequence for sequence, _ in primary.replies()] == [asked]


def test_a_lease_must_hold_when_the_request_has_been_executed(
    primary: PrimaryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a worker that was stopped in between would send an outdated answer."""
    primary.has_lease = True
    asked = primary.call("ping")
    assert [sequence for sequence, _ in primary.replies()] == [asked] and not primary.log.barriers
    execute = primary.group.request

    def stopped_before(*arguments: Any) -> None:
        primary.has_lease = False
        execute(*arguments)

    monkeypatch.setattr(primary.group, "request", stopped_before)
    asked = primary.call("ping")
    assert primary.replies() == [] and len(primary.log.barriers) == 1
    primary.pass_barrier()
    assert [sequence for sequence, _ in primary.replies()] == [asked]


def test_replies_are_sent_in_the_order_of_their_requests(primary: PrimaryHarness) -> None:
    asked = [primary.call(msg) for msg in ("ping", "count.new", "ping", "count.new", "count.fail")]
    first = primary.worker.queue.commit + 1
    primary.worker.committed(first)
    assert [sequence for sequence, _ in primary.replies()] == asked[:2]
    primary.worker.barrier_passed(1)
    assert primary.replies() == [], "the second read came after the barrier was requested"
    primary.worker.committed(first + 1)
    assert [sequence for sequence, _ in primary.replies()] == asked[2:]


def test_changes_that_arrive_during_a_commit_are_one_entry(primary: PrimaryHarness) -> None:
    before = len(primary.log.entries)
    asked = [primary.call("count.new") for _ in range(4)]
    assert len(primary.log.entries) == before + 1, "the others wait for the first"
    primary.worker.committed(primary.worker.queue.head)
    assert [sequence for sequence, _ in primary.replies()] == asked[:1]
    assert len(primary.log.entries) == before + 2
    primary.worker.committed(primary.worker.queue.head)
    assert [sequence for sequence, _ in primary.replies()] == asked[1:]


def test_a_change_is_submitted_at_once_however_quickly_it_follows_others(primary: PrimaryHarness) -> None:
    for _ in range(5):
        before = len(primary.log.entries)
        for _ in range(3):
            primary.call("count.new")
        assert len(primary.log.entries) == before + 1
        primary.worker.committed(primary.worker.queue.head)
        assert len(primary.log.entries) == before + 2, "no time has passed since the commit"
        primary.worker.committed(primary.worker.queue.head)
    assert False not in primary.reading


def test_the_result_of_a_command_is_sent_when_it_has_committed(primary: PrimaryHarness) -> None:
    primary.worker.run_command(1, lambda: "seen")
    primary.loop.run()
    assert primary.log.replies == []
    primary.pass_barrier()
    assert [(reply.number, reply.result) for reply in primary.log.replies] == [(1, "seen")]

    def write() -> None:
        primary.group.gateway_lost(70, 1.0)

    primary.worker.run_command(2, write)
    primary.loop.run()
    assert len(primary.log.replies) == 1
    primary.commit()
    assert [reply.number for reply in primary.log.replies] == [1, 2]


def test_volatile_values_are_not_in_the_log(primary: PrimaryHarness) -> None:
    primary.call("room.join", room="hall", id=1)
    primary.commit()
    before = len(primary.log.entries)
    primary.group.router.send_volatile(HALL, Update("hall", 1, "ann", "x", 5))
    primary.call("count.new", id=2)
    primary.taken()
    primary.loop.run(1.0)
    kinds = [kind for outputs in primary.outputs() for kind in outputs.kinds]
    primary.commit()
    kinds += [kind for outputs in primary.outputs() for kind in outputs.kinds]
    assert OutputKind.VOLATILE in kinds
    logged = [kind for entry in primary.log.entries[before:] for one in entry.outputs for kind in one.kinds]
    assert logged and OutputKind.VOLATILE not in logged


# --- new streams ---


def test_a_stream_begins_with_the_outputs_that_its_gateway_lacks(primary: PrimaryHarness) -> None:
    asked = []
    for number in (1, 2, 3):
        asked.append(primary.call("count.new", id=number))
        last = primary.commit()
    primary.taken()
    primary.open(received=last - 2, identity=b"again")
    opened, outputs = (message for identity, message in primary.taken() if identity == b"again")
    assert opened == StreamOpened(GRANT)
    assert (outputs.answers, outputs.op, outputs.number) == (asked[1:], last, 1)


def test_a_new_primary_sends_the_outputs_of_entries_that_it_applied(tmp_path: Path) -> None:
    first = PrimaryHarness(tmp_path)
    first.open()
    first.login()
    first.call("count.new", id=1)
    last = first.commit()
    backup = Backup(Store(), 0, 1, 10, Archive())
    assert backup.deliver(Deliver(0, 1, 11, [encode(entry) for entry in first.log.entries]))
    second = PrimaryHarness(tmp_path, backup=backup)
    second.open(received=last - 1)
    (outputs,) = second.outputs()
    assert outputs.op == last and unpack(outputs.bodies[0])["status"] == 0
    asked = second.call("count.new", id=1)
    second.pass_barrier()
    assert second.replies() == [(asked, 0)], "it ran once; the kept reply is sent"
    assert second.log.entries == []


def test_uncommitted_outputs_are_not_sent_on_a_new_stream(primary: PrimaryHarness) -> None:
    before = primary.worker.queue.commit
    primary.call("count.new", id=1)
    primary.open(received=before, identity=b"again")
    assert primary.outputs() == []
    primary.commit()
    assert [outputs.op for outputs in primary.outputs()] == [before + 1]


def closed(primary: PrimaryHarness) -> list[int]:
    return [
        connection
        for outputs in primary.outputs()
        for targets, kind in zip(outputs.targets, outputs.kinds, strict=True)
        if kind == OutputKind.CLOSE
        for connection in targets
    ]


def given_up(primary: PrimaryHarness, monkeypatch: pytest.MonkeyPatch) -> int:
    """Too many outputs wait for the gateway; returns the op up to which it has received all."""
    monkeypatch.setattr(retained_outputs, "MAX_RETAINED_BATCHES", 2)
    has = primary.worker.queue.commit
    for number in range(5):
        primary.call("count.new", id=number + 1)
        primary.commit()
    return has


def test_clients_resume_when_outputs_for_their_gateway_were_dropped(
    primary: PrimaryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    has = given_up(primary, monkeypatch)
    primary.taken()
    primary.open(received=has, identity=b"again")
    primary.commit()
    assert closed(primary) == [1]
    assert [session.binding for session in primary.group.sessions.all()] == [None]


def test_outputs_from_before_a_gap_are_not_sent_after_it(
    primary: PrimaryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Clients would take the later event for the next one, and not request the missing ones."""
    has = given_up(primary, monkeypatch)
    primary.call("count.new", id=9)
    primary.taken()
    primary.open(received=has, identity=b"again")
    primary.commit()
    assert [kind for outputs in primary.outputs() for kind in outputs.kinds] == [OutputKind.CLOSE]
    primary.open(received=has, identity=b"third")
    assert closed(primary) == [1], "the message is kept like other outputs"


def test_clients_resume_when_their_gateway_has_outputs_of_a_lost_log(primary: PrimaryHarness) -> None:
    primary.open(received=primary.worker.queue.commit + 50, identity=b"again")
    primary.commit()
    assert closed(primary) == [1]


# --- receipts of gateways ---


def test_a_receipt_is_written_with_the_next_entry(primary: PrimaryHarness) -> None:
    primary.ack(1)
    login = primary.worker.queue.commit
    primary.call("count.new", id=1)
    assert primary.log.entries[-1].received == [[70, login]]
    assert primary.backup.retained.oldest == login, "kept until the receipt has committed"
    primary.commit()
    assert primary.backup.retained.oldest == login + 1


def test_an_idle_group_writes_an_entry_for_a_receipt_once(primary: PrimaryHarness) -> None:
    login = primary.worker.queue.commit
    primary.ack(1)
    primary.loop.run(RECEIPT_INTERVAL_S + IDLE_TICK_S)
    assert [entry.received for entry in primary.log.entries[1:]] == [[[70, login]]]
    primary.commit()
    assert primary.backup.retained.oldest == 0
    primary.ack(1)
    primary.loop.run(2.0)
    assert len(primary.log.entries) == 2


def test_outputs_for_a_lost_gateway_are_dropped_on_all_replicas(primary: PrimaryHarness) -> None:
    login = primary.worker.queue.commit
    primary.loop.run(STREAM_TIMEOUT_S + 2 * IDLE_TICK_S)
    last = primary.log.entries[-1]
    assert last.received == [[70, login]]
    assert MISSED in [image.kind for image in last.images]
    primary.commit()
    assert primary.backup.retained.boots == frozenset()


def test_outputs_for_a_gateway_that_never_connects_are_dropped(tmp_path: Path) -> None:
    backup = Backup(Store(), 0, 1, 10, Archive())
    batch = OutputBatch(71, [[1]], [1], [0], [b"event"])
    backup.deliver(Deliver(0, 1, 11, [encode(Entry([], [batch]))]))
    made = PrimaryHarness(tmp_path, backup=backup)
    made.archive.archived_op = 11
    made.loop.run(OPEN_TIMEOUT_S - 1)
    assert made.log.archives == [10]
    made.loop.run(2.0)
    made.commit()
    made.loop.run(ARCHIVED_REPORT_INTERVAL_S + IDLE_TICK_S)
    assert made.log.entries[-1].received == [[71, 11]]
    assert made.log.archives[-1] == 11


def test_sessions_of_a_gateway_that_never_connects_wait_for_their_clients(
    primary: PrimaryHarness, tmp_path: Path
) -> None:
    """It failed together with the previous primary."""
    backup = Backup(Store(), 0, 1, 10, Archive())
    backup.deliver(Deliver(0, 1, 11, [encode(entry) for entry in primary.log.entries]))
    backup.retained.received([[70, 11]])  # so nothing but its sessions shows that it was there
    second = PrimaryHarness(tmp_path, backup=backup)
    second.loop.run(OPEN_TIMEOUT_S - 1)
    assert second.group.sessions.gateways == {70}
    second.loop.run(2.0)
    assert second.group.sessions.gateways == set() and len(second.group.sessions) == 1


def test_the_log_can_drop_entries_that_are_archived_and_received(primary: PrimaryHarness) -> None:
    login = primary.worker.queue.commit
    primary.archive.archived_op = login
    primary.loop.run(1.0)
    assert primary.log.archives == [login - 1]
    primary.ack(1)
    primary.loop.run(2.0)
    primary.commit()
    primary.loop.run(1.0)
    assert primary.log.archives == [login - 1, login]


# --- an overloaded log ---


def test_clients_are_refused_at_once_while_the_log_is_overloaded(primary: PrimaryHarness) -> None:
    stuck = primary.call("count.new", id=1)
    refuse(primary)
    objects = len(primary.group.store)
    refused = primary.call("count.new", id=2)
    ((sequence, status),) = primary.replies()
    assert (sequence, status) == (refused, 1) and len(primary.group.store) == objects
    primary.loop.run(RETRY_S)
    assert primary.log.submits[-1][0] == primary.worker.queue.commit + 1
    primary.commit()
    assert primary.replies() == [(stuck, 0)]
    again = primary.call("count.new", id=2)
    primary.commit()
    assert primary.replies() == [(again, 0)]


def test_under_overload_logins_are_refused_and_lost_connections_handled(primary: PrimaryHarness) -> None:
    primary.call("count.new", id=1)
    refuse(primary)
    primary.taken()
    body = {"user": "bob", "roles": [], "encoding": 3, "message": {"msg": "login", "id": "x"}}
    asked = primary.send(RequestKind.LOGIN, body, connection=2)
    assert primary.replies() == [(asked, 1)] and len(primary.group.sessions) == 1
    primary.send(RequestKind.GONE, {}, connection=1)
    assert [session.binding for session in primary.group.sessions.all()] == [None]


def test_a_full_log_is_truncated_although_it_cannot_drop_outputs(primary: PrimaryHarness) -> None:
    login = primary.worker.queue.commit
    primary.archive.archived_op = login
    primary.call("count.new", id=1)
    refuse(primary)
    primary.ack(1)
    primary.loop.run(2.0)
    assert primary.worker.queue.commit == login and primary.log.archives[-1] == login


# --- handoff and the end of the grant ---


def test_draining_accepts_no_input_and_reports_when_all_has_committed(primary: PrimaryHarness) -> None:
    asked = primary.call("count.new", id=1)
    primary.worker.drain()
    primary.loop.run()
    assert primary.log.drains == 0
    primary.call("count.new", id=2)
    primary.commit()
    assert primary.replies() == [(asked, 0)]
    assert primary.log.drains == 1
    primary.loop.run(1.0)
    assert primary.log.drains == 1 and primary.worker.queue.all_committed


def test_input_during_a_cancelled_handoff_is_not_lost(primary: PrimaryHarness) -> None:
    ran: list[str] = []
    primary.worker.drain()
    primary.call("count.new", id=1)
    primary.worker.when_active(lambda: ran.append("background"))
    primary.worker.run_command(5, lambda: "never")
    error = primary.log.replies[0].error
    assert "moving to another node" in error and TRY_AGAIN in error and ran == []
    primary.worker.resume()
    assert ran == ["background"]
    primary.taken()
    primary.worker.receive(b"gw", StreamProbe(GRANT, 2))
    assert (b"gw", StreamResend(GRANT, 2)) in primary.taken(), "the gateway must send it again"


def test_uncommitted_entries_are_known_when_the_grant_ends(primary: PrimaryHarness) -> None:
    assert not primary.worker.has_uncommitted()
    primary.call("ping")
    assert not primary.worker.has_uncommitted()
    primary.call("count.new", id=1)
    assert primary.worker.has_uncommitted()
    primary.commit()
    assert not primary.worker.has_uncommitted()
    primary.group.gateway_lost(70, 1.0)
    assert primary.worker.has_uncommitted(), "also with a turn that has not ended"


def test_nothing_is_executed_or_sent_after_the_grant(primary: PrimaryHarness) -> None:
    primary.call("count.new", id=1)
    primary.loop.run()
    primary.worker.when_active(lambda: primary.group.gateway_lost(70, 1.0))
    primary.worker.stop()
    said = len(primary.log.submits), len(primary.taken())
    primary.worker.when_active(lambda: pytest.fail("it ran"))
    primary.loop.run(30.0)
    assert (len(primary.log.submits), len(primary.taken())) == (said[0], 0)


# --- other groups ---


@pytest.fixture
def pair(tmp_path: Path) -> PrimaryHarness:
    made = PrimaryHarness(tmp_path, groups=2)
    made.open()
    made.login(name_in(0, 2))
    return made


def test_outbox_messages_are_sent_when_they_have_committed(pair: PrimaryHarness) -> None:
    pair.call("count.elsewhere", name=name_in(1, 2), id=1)
    assert pair.delivered == [] and pair.worker.unconfirmed_outbox(1) == []
    pair.commit()
    ((number, _),) = pair.delivered[0][1]
    assert number == 1 and [one for one, _ in pair.worker.unconfirmed_outbox(1)] == [1]


def test_outbox_messages_of_an_earlier_grant_have_committed(pair: PrimaryHarness, tmp_path: Path) -> None:
    pair.call("count.elsewhere", name=name_in(1, 2), id=1)
    pair.backup.resume(pair.commit())
    again = PrimaryHarness(tmp_path, groups=2, backup=pair.backup)
    assert [number for number, _ in again.worker.unconfirmed_outbox(1)] == [1]


def test_renumbered_outbox_messages_are_sent_when_their_numbers_have_committed(pair: PrimaryHarness) -> None:
    for number in (1, 2):
        pair.call("count.elsewhere", name=name_in(1, 2), id=number)
    pair.worker.cursor_received(1, 40)
    pair.loop.run()
    assert pair.worker.unconfirmed_outbox(1) == []
    pair.commit()
    assert [[number for number, _ in outbox_messages[1]] for outbox_messages in pair.delivered] == [[41, 42]]
    assert [number for number, _ in pair.worker.unconfirmed_outbox(1)] == [41, 42]


def test_only_committed_cursors_are_reported(pair: PrimaryHarness) -> None:
    pair.call("count.elsewhere", name=name_in(1, 2), id=1)
    pair.commit()
    body = pair.delivered[0][1][0][1]
    opening = OpenStream("group:1", 88, GRANT, 0)
    pair.worker.receive(b"g1", opening)
    pair.loop.run()
    pair.worker.receive(b"g1", OutboxBatch(GRANT, 1, 0, 1, [1], [body]))
    pair.worker.receive(b"g1 again", opening)
    pair.loop.run()
    confirming = [message for _, message in pair.taken() if isinstance(message, OutboxAck)]
    assert [done.upto for done in confirming] == [0]
    pair.commit()
    later = [(one, done.upto) for one, done in pair.taken() if isinstance(done, OutboxAck)]
    assert later[-1] == (b"g1 again", 1) and all(upto == 1 for _, upto in later)


# --- snapshots ---


def test_a_snapshot_is_passed_after_its_commit_and_before_the_next_entry(
    primary: PrimaryHarness,
) -> None:
    objects = len(primary.group.store)
    primary.call("count.new", id=1)
    primary.worker.take_snapshot(primary.archive.readd_all)
    primary.call("count.new", id=2)
    primary.worker.take_snapshot(lambda op, images: None)  # so that this change is an entry of its own
    assert primary.archive.whole == []
    at = primary.worker.queue.commit
    primary.worker.committed(at + 2)
    (op, images), *more = primary.archive.whole
    assert op == at + 1 and images > objects and more == []
    primary.worker.take_snapshot(primary.archive.readd_all)
    assert primary.archive.whole[1][0] == at + 2


def test_a_snapshot_has_the_state_at_the_time_of_the_request(primary: PrimaryHarness) -> None:
    found: list[list[Image]] = []
    primary.call("count.new", id=1)
    count = len(primary.group.store)
    primary.worker.take_snapshot(lambda op, images: found.append(list(images)))
    primary.call("count.new", id=2)
    primary.commit()
    assert len(found[0]) == count < len(primary.group.store)


# --- the running note ---


def test_ticks_show_progress_and_an_idle_worker_notes_no_request(
    primary: PrimaryHarness, tmp_path: Path
) -> None:
    reader = ActivityReader(tmp_path / "w-0.running")
    before = reader.progress
    primary.call("count.new", id=1)
    primary.loop.run(2 * IDLE_TICK_S)
    assert reader.progress > before and reader.source is None
    reader.close()


def test_a_burst_of_requests_gets_a_tick_instead_of_a_check_after_each(
    primary: PrimaryHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    ticks, events = primary.group.scheduler.ticks, list[str]()
    primary.loop.run(0.1)
    monkeypatch.setattr(ticks, "next_after_request", lambda: events.append("look") or float("inf"))
    monkeypatch.setattr(ticks, "run", lambda: events.append("tick"))
    for number in range(2 * MAX_TICK_CHECKS):
        primary.call("methods", id=number + 1)
        primary.loop.run(TICK_S / 100)
    primary.loop.run(2 * TICK_S)
    assert events.index("tick") == MAX_TICK_CHECKS


def test_a_request_is_noted_while_it_runs(
    primary: PrimaryHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reader = ActivityReader(tmp_path / "w-0.running")
    seen: list[object] = []
    request = primary.group.request

    def watched(*arguments: object) -> None:
        seen.append(reader.source)
        request(*arguments)  # type: ignore[arg-type]

    monkeypatch.setattr(primary.group, "request", watched)
    asked = primary.call("count.new", id=1)
    assert seen == [(70, 1, asked)]
    reader.close()


def test_a_request_that_was_running_in_two_crashes_is_not_run(tmp_path: Path) -> None:
    first = PrimaryHarness(tmp_path)
    first.open()
    first.login()
    backup = Backup(Store(), 0, 1, 10, Archive())
    backup.deliver(Deliver(0, 1, 11, [encode(entry) for entry in first.log.entries]))
    words = encode(Entry([], [], [], [[70, 1, 3]]))
    backup.deliver(Deliver(0, 1, 12, [words, words]))
    second = PrimaryHarness(tmp_path, backup=backup)
    second.open(received=11)
    for _ in range(2):
        second.call("count.new")
    objects = len(second.group.store)
    asked = second.call("count.new")
    assert asked == 3 and len(second.group.store) == objects
    second.commit()
    assert second.replies()[-1] == (3, 1)
    (confirming,) = second.quarantine.describe()
    assert confirming == {
        "method": "count.new",
        "plugin": "counting",
        "version": "1.0.0",
        "incident": "n1-q1",
        "deaths": 2,
    }
    (kept,) = Suspects(second.group.store).refused()
    assert kept.incident == "n1-q1"  # the next primary knows it too
    assert second.quarantine.release("n1-other") == []
    assert [row["method"] for row in second.quarantine.release("n1-q1")] == ["count.new"]
    assert not Suspects(second.group.store).any
    second.commit()


def test_a_call_of_another_group_that_was_running_in_two_crashes_is_not_run(
    pair: PrimaryHarness, tmp_path: Path
) -> None:
    pair.call("count.elsewhere", name=name_in(1, 2), id=1)
    pair.commit()
    body = pair.delivered[0][1][0][1]
    words = encode(Entry([], [], [], [[0, 2, 1]]))
    backup = Backup(Store(), 0, 1, 10, Archive())
    backup.deliver(Deliver(0, 1, 11, [words, words]))
    second = PrimaryHarness(tmp_path, groups=2, backup=backup)
    second.worker.receive(b"g1", OpenStream("group:1", 88, GRANT, 0))
    second.loop.run()
    second.worker.receive(b"g1", OutboxBatch(GRANT, 1, 0, 1, [1, 2], [body, body]))
    second.loop.run()
    second.commit()
    assert [row["method"] for row in second.quarantine.describe()] == ["counting.note"], "but the next one"


def test_the_gateways_of_a_user_are_listed_without_a_commit(primary: PrimaryHarness) -> None:
    def gateways_of(user: str) -> object:
        arguments = {"oid": format_oid(named_id("user", user))}
        request = AdminRequest(1, ListUserGateways.command.name, arguments)
        operate_in_turn(primary.worker, primary.quarantine, request, lambda: 1000.0)
        primary.loop.run()
        primary.pass_barrier()
        return primary.log.replies[-1].result

    head = primary.worker.queue.head
    assert (gateways_of("ann"), gateways_of("bob")) == (["gw-n1-0"], [])
    assert primary.worker.queue.head == head


def test_reported_crashes_are_counted_in_an_entry(primary: PrimaryHarness) -> None:
    def tell(*row: Any) -> AdminReply:
        request = AdminRequest(1, ReportCrash.command.name, {"group": 0, "death": row})
        operate_in_turn(primary.worker, primary.quarantine, request, lambda: 1000.0)
        primary.commit()
        if primary.log.barriers:
            primary.pass_barrier()
        return primary.log.replies[-1]

    primary.call("count.new")
    primary.commit()
    asked = primary.call("count.new") + 1
    assert tell(0, (70, 1, asked), 901).result == tell(0, (70, 1, asked), 902).result == {"counted": True}
    assert tell(0, (70, 1, asked), 901).result == {"counted": False}
    assert "`death` must be a valid WorkerCrash" in tell(0, (70, 1), 901).error
    kept = Suspects(primary.group.store).get(70, 1, asked)
    assert kept is not None and (kept.deaths, kept.op) == (2, primary.worker.queue.commit)
    objects = len(primary.group.store)
    assert primary.call("count.new") == asked and len(primary.group.store) == objects


def said(primary: PrimaryHarness) -> list[tuple[int, dict[str, Any]]]:
    return [(k, unpack(b)) for one in primary.outputs() for k, b in zip(one.kinds, one.bodies, strict=True)]


def test_clients_of_a_gateway_that_was_paused_miss_no_event(tmp_path: Path) -> None:
    primary = PrimaryHarness(tmp_path)
    primary.open()
    primary.send(RequestKind.LOGIN, {"user": "ann", "roles": [], "encoding": 3})
    primary.commit()
    token = said(primary)[0][1]["resume"]
    primary.call("room.join", room="hall", id=1)
    has = primary.commit()
    primary.loop.run(STREAM_TIMEOUT_S + 1)  # the gateway is paused, and taken for dead
    primary.commit()
    primary.worker.when_active(
        lambda: primary.group.router.send_first(HALL, Send("hall", "bob", {"text": "missed"}))
    )
    primary.loop.run()
    primary.commit()
    primary.taken()
    primary.open(received=has, identity=b"again")  # it goes on, and says whose its connections are
    primary.send(RequestKind.RESUME, {"resume": token, "rebind": True, "n": 0}, identity=b"again")
    primary.commit()
    if primary.log.barriers:
        primary.pass_barrier()
    assert any(kind == OutputKind.CLOSE or body.get("text") == "missed" for kind, body in said(primary))


def test_a_repeated_request_is_not_refused_under_overload(tmp_path: Path) -> None:
    primary = PrimaryHarness(tmp_path)
    primary.open()
    primary.login()
    primary.call("count.new", id=1)
    commit = primary.worker.queue.commit
    primary.worker.refused(Refused(GRANT, commit + 1, OVERLOADED, commit))
    primary.call("count.new", id=1)  # the gateway has answered `timeout`: the client asks again
    assert primary.replies() == [], "it was executed, and its reply is sent when it commits"
