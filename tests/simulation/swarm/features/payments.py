"""Purchases, refunds and webhooks. Each is credited exactly once, and a refund follows its payment."""

from __future__ import annotations

import json

from connserver.parts.purchases import fulfillment, refunds
from connserver.plugin.providers import ProviderSettings, use_provider_settings
from connserver.testing import FakeStore
from partition.process import promotion
from tests.simulation.swarm.cluster.environment import Patch
from tests.simulation.swarm.failures import require
from tests.simulation.swarm.feature import Feature, Turn, action
from tests.simulation.swarm.features.backups import Backups
from tests.simulation.swarm.features.undo import Undo
from tests.simulation.swarm.players import Player
from tests.simulation.swarm.stored import Fields, Stored
from tests.simulation.whole.world import WholeWorld

RESEND_S = 0.7


class Post:
    """An HTTP request that is sent until it has succeeded twice, or its player is unknown."""

    def __init__(self, world: WholeWorld, path: str, body: Fields, *headers: str) -> None:
        self.body = body
        self.statuses: list[int] = []
        self._world = world
        text = json.dumps(body)
        lines = [f"POST {path} HTTP/1.1", "Host: swarm", f"Content-Length: {len(text)}", *headers, "", text]
        self._data = "\r\n".join(lines).encode()
        self._send()

    @property
    def successes(self) -> int:
        return sum(status < 300 for status in self.statuses)

    @property
    def is_done(self) -> bool:
        return self.successes >= 2 or 404 in self.statuses

    def _send(self) -> None:
        if self.is_done:
            return
        self._world.after(RESEND_S, self._send)
        connection = self._world.random.choice(self._world.gateways).dial(self._receive, lambda: None)
        if connection is not None:
            connection.send(self._data)
            self._world.after(3 * RESEND_S, connection.drop)

    def _receive(self, data: bytes) -> None:
        if data.startswith(b"HTTP/"):
            self.statuses.append(int(data.split()[1]))
            self._world.note(f"post {self.body['key']} < {self.statuses[-1]} {data.splitlines()[-1]}")


class RefundedPost(Post):
    """A payment whose refund is sent as soon as the game has seen it. Both are then resent independently."""

    def __init__(self, world: WholeWorld, body: Fields, posts: list[Post]) -> None:
        self._posts = posts
        self._is_refunded = False
        super().__init__(world, "/subscribe", body)

    def _receive(self, data: bytes) -> None:
        super()._receive(data)
        if has_verdict(data) and not self._is_refunded:
            self._is_refunded = True
            key = self.body["key"]
            refund = {"user": self.body["user"], "key": f"{key}.refund", "refunds": key}
            self._posts.append(Post(self._world, "/subscribe", refund))


def has_verdict(response: bytes) -> bool:
    """Whether the game has run or listed a webhook."""
    if b"behind_parked" in response:
        return True
    return response.startswith((b"HTTP/1.1 2", b"HTTP/1.1 4")) and not response.startswith(b"HTTP/1.1 429")


class Payments(Feature):
    def __init__(self, run) -> None:
        super().__init__(run)
        self.store = FakeStore("google")
        self._buyers: dict[str, Player] = {}
        self._posts: list[Post] = []

    def patches(self) -> list[Patch]:
        settings = ProviderSettings(fakes=[self.store])
        return [
            (promotion, "use_provider_settings", lambda _: use_provider_settings(settings)),
            (fulfillment, "FIRST_STEP_S", 3.0),
            (fulfillment, "FIRST_RETRY_S", 0.5),
            (fulfillment, "MAX_RETRY_S", 1.0),
            (refunds, "POLL_S", 2.5),
            (refunds, "MIN_POLL_S", 1.0),
        ]

    def inherit(self, former: Payments) -> None:
        self.store = former.store
        players = {player.user: player for player in self.run.players}
        self._buyers = {receipt: players[buyer.user] for receipt, buyer in former._buyers.items()}
        webhooks = [post for post in former._posts if "user" in post.body]
        self._posts = [post for post in webhooks if post.body["user"] not in self.run.erased]

    @action(3, blocks=True)
    def purchase(self, turn: Turn) -> None:
        receipt = self.store.buy("gold")
        self._buyers[receipt] = turn.player
        self._redeem(receipt)
        self.run.scripts.sleep(turn.pick((0.01, 0.5)))
        turn.pick((self._redeem, self.store.refund))(receipt)

    @action(4)
    def webhook(self, turn: Turn) -> None:
        body = {"user": turn.player.name, "key": turn.key, "is_taxed": bool(turn.dice % 2)}
        self._posts.append(Post(self.world, "/pay", body))

    @action(2)
    def refunded_webhook(self, turn: Turn) -> None:
        """The payment may be parked for a while."""
        if not turn.player.is_erasable:
            refused_until = self.world.unix_time + turn.pick((-60, 0.5, 2))
            body = {"user": turn.player.name, "key": turn.key, "refused_until": refused_until}
            self._posts.append(RefundedPost(self.world, body, self._posts))

    @action(1)
    def call_over_http(self, turn: Turn) -> None:
        if not turn.player.is_erasable:
            headers = f"Authorization: Bearer {turn.player.key}", f"Idempotency-Key: {turn.key}"
            self._posts.append(Post(self.world, "/call/trades.forge", {"key": turn.key, "dice": 1}, *headers))

    def _redeem(self, receipt: str) -> None:
        self._buyers[receipt].ask("shop.redeem", store="google", receipt=receipt)

    def _lasting_receipts(self) -> list[str]:
        return [receipt for receipt, buyer in self._buyers.items() if buyer.name not in self.run.erased]

    def repair(self) -> None:
        for receipt in self._lasting_receipts():
            if receipt not in self.store.acknowledged and not self.store.transactions[receipt].refunded:
                self._redeem(receipt)

    def check_settled(self, stored: Stored) -> None:
        for post in self._posts:
            require(post.is_done, "an HTTP request keeps failing", post.body, post.statuses)
        for receipt in self._lasting_receipts():
            kept = stored.tickets[f"{receipt}.delivered"] - stored.tickets[f"{receipt}.revoked"]
            bought = self.store.transactions[receipt]
            require(kept == 1 - bought.refunded, "the goods differ from the store's books", kept, bought)
        self._check_posts(stored)

    def _check_posts(self, stored: Stored) -> None:
        """After a restore, a webhook can be listed until its player has logged in again."""
        for post in (post for post in self._posts if post.successes):
            key = post.body["key"]
            is_undone = "user" not in post.body and key in self.run.feature(Undo).tickets  # payments stay
            require(stored.tickets[key] or is_undone, "an acknowledged HTTP request is lost", post.body)
            if "refunds" in post.body and post.body["refunds"] not in self.run.feature(Backups).left_out:
                require(not stored.tickets[f"{key}.early"], "a refund has overtaken its payment", post.body)
            if post.body.get("is_taxed"):
                require(stored.tickets[f"{key}.taxed"], "a webhook's call is lost", post.body)
