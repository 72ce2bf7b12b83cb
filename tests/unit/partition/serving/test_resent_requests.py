"""A request that crosses its own reply on a new stream does not run again."""

from pathlib import Path
from typing import Any

import pytest

from connserver import Context, Object, Plugin, Refused
from connserver.cluster import messages
from connserver.cluster.codec import encode
from connserver.cluster.messages import Deliver, RequestKind, StreamProbe
from connserver.plugin import Login, Member, RoomObject, method
from connserver.protocol.model import unpack
from partition.objects.store import Store
from partition.serving.backup import Backup
from tests.support.primary import GRANT, Archive, PrimaryHarness

Request = tuple[RequestKind, dict[str, Any], int]
"""(kind, body, connection)"""

ANN = {"user": "ann", "roles": []}
REQUESTS: dict[str, Request] = {
    "plain": (RequestKind.CALL, {"msg": "shop.buy", "id": 5}, 1),
    "without id": (RequestKind.CALL, {"msg": "shop.buy"}, 1),
    "declined in its result": (RequestKind.CALL, {"msg": "shop.try", "id": 5}, 1),
    "room": (RequestKind.CALL, {"msg": "stall.buy", "room": "stall", "id": 5}, 1),
    "rate limited": (RequestKind.CALL, {"msg": "shop.rare", "id": 5}, 1),
    "http": (RequestKind.HTTP, {"method": "POST", "target": "/", "call": "shop.buy", "login": ANN}, 2),
    "login": (RequestKind.LOGIN, {"user": "bob", "proof": {"user": "bob"}, "message": {"msg": "login"}}, 2),
}
each_request = pytest.mark.parametrize("sent", REQUESTS.values(), ids=list(REQUESTS))


class Shop:
    """A primary whose game refuses every request of REQUESTS until the gateway reconnects."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.is_open, self.sales = folder, True, 0
        self.primary = PrimaryHarness(folder, plugin=self._plugin())
        self.primary.open()
        self.primary.login()
        self.primary.call("room.join", room="stall")
        for _ in range(5):  # uses up the rate limit
            self.primary.call("shop.rare")
        self.primary.call("shop.earn")
        self.received = self.primary.commit()
        self.is_open, self.sales = False, 0

    def _plugin(self) -> Plugin:
        plugin = Plugin("shop", "1")

        def sell() -> None:
            if not self.is_open:
                raise Refused("closed")
            self.sales += 1

        @plugin.kind("player")
        class Player(Object):
            gold: int = 0

        @plugin.room("stall")
        class Stall(RoomObject):
            @method("stall.buy")
            def buy(self, ctx: Context, member: Member) -> None:
                sell()

        @plugin.login
        def enter(ctx: Context, user: str) -> Login:
            if user == "bob":
                sell()
            return Login()

        @plugin.method("shop.earn")
        def earn(ctx: Context, me: Player) -> None:
            me.gold += 1

        @plugin.method("shop.buy")
        def buy(ctx: Context, me: Player) -> None:
            sell()

        @plugin.method("shop.rare", rate_hz=1)
        def buy_rare(ctx: Context, me: Player) -> None:
            sell()

        @plugin.method("shop.try")
        def try_to_buy(ctx: Context, me: Player) -> dict[str, bool]:
            self.sales += self.is_open
            return {"sold": self.is_open}

        return plugin

    def send_among_changes(self, sent: Request) -> int:
        """Send a request whose reply stays in a turn with other changes, until the next commit."""
        self.primary.call("shop.earn")
        self.primary.call("shop.earn")
        return self.primary.send(*sent)

    def fail_over(self) -> None:
        backup = Backup(Store(), 0, 1, 10, Archive())
        assert backup.deliver(Deliver(0, 1, 11, [encode(entry) for entry in self.primary.log.entries]))
        self.primary = PrimaryHarness(self.folder, backup=backup, plugin=self._plugin())

    def reconnect(self) -> None:
        self.primary.loop.run(1.5)  # refills the rate limit
        self.primary.taken()
        self.is_open = True
        self.primary.open(received=self.received, attempt=2)

    def resend(self, sent: Request, sequence: int) -> list[Any]:
        """Resend a request, and return all replies to it on the new stream."""
        self.primary.repeat(sent[0], sent[1], sequence, sent[2])
        self.primary.call("shop.earn")
        self.primary.commit()
        rows = (row for each in self.primary.outputs() for row in zip(each.answers, each.bodies, strict=True))
        return [unpack(body) for answer, body in rows if answer == sequence]


@pytest.fixture
def shop(tmp_path: Path) -> Shop:
    return Shop(tmp_path)


@each_request
@pytest.mark.parametrize("reply", ["in the turn", "in the queue", "sent late", "committed", "inherited"])
def test_a_refused_request_does_not_run_when_it_is_resent(shop: Shop, sent: Request, reply: str) -> None:
    sequence = shop.send_among_changes(sent)
    if reply == "in the queue":
        shop.primary.worker.committed(shop.primary.worker.queue.head)
    if reply in ("committed", "inherited"):
        shop.primary.commit()
    if reply == "inherited":
        shop.fail_over()
    shop.reconnect()
    if reply == "sent late":
        shop.primary.commit()
    answers = shop.resend(sent, sequence)
    assert shop.sales == 0
    assert answers[0]["status"] or answers[0]["sold"] is False


@each_request
def test_a_request_whose_refusal_was_lost_runs_again(shop: Shop, sent: Request) -> None:
    sequence = shop.send_among_changes(sent)
    shop.fail_over()
    shop.reconnect()
    assert [answer["status"] for answer in shop.resend(sent, sequence)] == [0] and shop.sales


def test_a_held_call_is_not_held_twice(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    """The first copy could be rate limited, and the second one run."""
    join: Request = RequestKind.CALL, {"msg": "room.join", "room": "hall"}, 1
    with monkeypatch.context() as patch:
        patch.setattr(type(shop.primary.group.sync.initial_state_rates), "must_wait", lambda *_: True)
        sequence = shop.primary.send(*join)
        shop.reconnect()
        assert shop.resend(join, sequence) == []
    shop.primary.loop.run(1.0)
    shop.primary.commit()
    assert [answer for answer, _ in shop.primary.replies()].count(sequence) == 1


@pytest.mark.parametrize(
    ("lost_messages", "error"), [(None, "unavailable"), (1, "unavailable"), (0, "overloaded")]
)
def test_a_full_log_promises_that_a_request_has_not_run_only_after_the_resending(
    shop: Shop, lost_messages: int | None, error: str
) -> None:
    shop.reconnect()
    primary, queue = shop.primary, shop.primary.worker.queue
    if lost_messages is not None:  # otherwise the gateway has not probed yet
        primary.worker.receive(b"gw", StreamProbe(GRANT, lost_messages))
    primary.call("shop.earn")
    primary.worker.refused(messages.Refused(GRANT, queue.commit + 1, messages.OVERLOADED, queue.commit))
    assert [answer["error"] for answer in shop.resend(REQUESTS["http"], 99)] == [error]
