"""Checks that each coin exists exactly once, although coins keep moving between partition groups."""

from __future__ import annotations

from collections import Counter

from tests.failures.judge_objects import AddError
from tests.failures.reading import History


def check(clients: list[History], auditors: list[History], add_error: AddError, kept_until: float) -> None:
    """Compare the coins that were minted with those that users hold at the end.

    Coins minted after `kept_until` may be lost, but not duplicated.
    """
    payers = [history for history in clients if history.part.role == "payer"]
    if not payers:
        return
    mints = [asked for history in payers for asked in history.of("coin.make")]
    shown = {
        history.part.user: str(asked.answers[0][1]["items"]).split()
        for history in auditors
        for asked in history.of("coin.show")
        if asked.acked
    }
    if any(history.part.user not in shown for history in payers):
        add_error("weak", "the coins of users could not be read at the end")
        return
    there = Counter(int(coin) for coins in shown.values() for coin in coins)
    possible = {int(mint.fields["item"]) for mint in mints if not mint.refused}
    durable = {int(mint.fields["item"]) for mint in mints if mint.acked and mint.ended <= kept_until}
    lost = sorted(durable - there.keys())
    doubled = sorted(coin for coin, times in there.items() if times > 1 or coin not in possible)
    if lost:
        add_error("lost", f"coins have vanished: {lost[:5]}", len(lost))
    if doubled:
        add_error("doubled", f"coins are there too often: {doubled[:5]}", len(doubled))
