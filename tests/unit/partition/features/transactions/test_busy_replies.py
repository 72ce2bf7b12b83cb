"""A `busy` reply does not let a gateway's retransmission run a request, whether this one or another."""

import pytest

from connserver.cluster.messages import RequestKind
from connserver.limits import MAX_CACHED_REPLIES, STALLED_LOAN_S
from tests.unit.partition.features.transactions.market import check, lent, login_in, start


def test_only_the_client_can_repeat_a_transaction_that_was_busy():
    world, ann, bob = start()
    eve, cluster = login_in(world, bob.group, "eve"), world._cluster
    with lent(world, ann, bob):
        world.advance(STALLED_LOAN_S + 0.1)
        reply = eve.call("market.take", other=bob)
    assert reply["code"] == "busy"
    cluster._crash(eve.group, [])
    request = {"msg": "market.take", "id": reply["id"], "other": bob.oid}
    # The gateway resends a request with its first sequence number; the client's retry has the next.
    for sequence, gold in [(reply["id"] + 1, 10), (reply["id"] + 2, 11)]:
        cluster.gateway.send(eve, RequestKind.CALL, sequence, request, "market.take")
        cluster.settle()
        assert world.fields(eve)["gold"] == gold


@pytest.mark.slow
def test_busy_replies_do_not_displace_the_record_of_a_transaction_in_flight():
    world, ann, bob = start()
    with world.hold(bob.group):
        reply = ann.start("market.take", other=bob)
        world.advance(STALLED_LOAN_S + 0.1)
        for _ in range(MAX_CACHED_REPLIES + 2):
            assert ann.call("market.take", other=bob)["code"] == "busy"
        world.restart(0)
    assert reply()["result"] == world.fields(ann)["gold"] == 11
    check(world)
