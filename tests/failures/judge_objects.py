"""Checks counters, lists, gifts and bells: the replies of clients against the final state.

Operations on objects take effect exactly once, in the order of a session's requests, and in real-time order:
a request that was answered before another one was sent takes effect first, also through different gateways.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterable
from itertools import accumulate, pairwise

from tests.failures.reading import History, RequestRecord

AddError = Callable[..., None]


def check(clients: list[History], auditors: list[History], add_error: AddError) -> None:
    """Check the objects of all users."""
    for user, own in _by_user(clients).items():
        audits = [history for history in auditors if history.part.user == user]
        adds = [asked for history in own for asked in history.of("count.add")]
        gets = [asked for history in (*own, *audits) for asked in history.of("count.get")]
        if adds:
            _totals(f"counter of {user}", adds, _final(audits, "count.get", "value"), add_error)
            _values(f"counter of {user}", adds, gets, add_error)
            for history in own:
                _session_order(history, add_error)
        bells = [asked for history in own for asked in history.of("bell.set")]
        if bells:
            _totals(f"bells of {user}", bells, _final(audits, "bell.count", "value"), add_error)
        for history in own:
            _list(history, audits, add_error)
    _gifts(clients, auditors, add_error)


def _by_user(histories: Iterable[History]) -> dict[str, list[History]]:
    by_user: dict[str, list[History]] = {}
    for history in histories:
        by_user.setdefault(history.part.user, []).append(history)
    return by_user


def _final(audits: list[History], method: str, name: str) -> int | None:
    """The value that the last auditor read; None if none could."""
    read = [asked for history in audits for asked in history.of(method) if asked.acked]
    return max(read, key=lambda asked: asked.ended).number(name) if read else None


def _totals(what: str, asked: list[RequestRecord], final: int | None, add_error: AddError) -> None:
    """The final value is at least the number of acknowledged operations, and at most that plus the unknown
    ones."""
    acked = sum(request.acked for request in asked)
    unknown = sum(request.unknown for request in asked)
    if final is None:
        add_error("weak", f"{what} could not be read at the end")
    elif final < acked:
        add_error("lost", f"{what} is {final} after {acked} acknowledged", acked - final)
    elif final > acked + unknown:
        add_error(
            "doubled",
            f"{what} is {final} after {acked} acknowledged and {unknown} unknown",
            final - acked - unknown,
        )


def _values(what: str, adds: list[RequestRecord], gets: list[RequestRecord], add_error: AddError) -> None:
    """Each acknowledged addition returned a different value, and no reply has an older value than any that
    was received before its request was sent, by any session at any gateway."""
    done = [one for one in adds if one.acked]
    shown = sorted([*done, *(get for get in gets if get.acked)], key=lambda one: one.ended)
    times = [one.ended for one in shown]
    newest = list(accumulate((one.number() for one in shown), max))
    begun = sorted(one.begun for one in adds)
    for value, times_told in Counter(one.number() for one in done).items():
        if times_told > 1:
            add_error("lost", f"{what} became {value} {times_told} times", times_told - 1)
    for one in shown:
        before = bisect_left(times, one.begun)
        least = newest[before - 1] if before else 0
        most = bisect_left(begun, one.ended)
        if one.msg == "count.get" and one.number() < least:
            add_error("stale", f"{what} was read as {one.number()} after {least} was shown")
        elif one.msg == "count.add" and one.number() <= least:
            add_error("disordered", f"{what} became {one.number()} after {least} was shown")
        if one.number() > most:
            add_error("doubled", f"{what} was {one.number()} after {most} additions were asked for")


def _session_order(history: History, add_error: AddError) -> None:
    """A session's requests take effect in the order of their ids.

    A read that was sent again can run again later, so its value does not limit the following ones.
    """
    least, by = 0, 0
    for asked in history.of("count.add", "count.get"):
        if not asked.acked:
            continue
        value = asked.number()
        if value < least + (asked.msg == "count.add"):
            name = f"{history.part.user}'s requests {by} and {asked.id}"
            add_error("disordered", f"{name} gave {least} and then {value}")
        if asked.msg == "count.add" or len(asked.sent) == 1:
            least, by = max(least, value), asked.id


def _list(history: History, audits: list[History], add_error: AddError) -> None:
    """Acknowledged items are in the list once, in the order of the requests."""
    appends = {asked.id: asked for asked in history.of("list.append")}
    if not appends:
        return
    user = history.part.user
    pages = [asked for audit in audits for asked in audit.of("list.page")]
    if not pages or not all(page.acked for page in pages):
        add_error("weak", f"the list of {user} could not be read at the end")
        return
    items = [int(text) for page in pages for text in str(page.answers[0][1]["items"]).split()]
    there = Counter(items)
    lost = [number for number, asked in appends.items() if asked.acked and not there[number]]
    twice = [number for number, times in there.items() if times > 1]
    invented = [number for number in there if number not in appends or appends[number].refused]
    if lost:
        add_error("lost", f"the list of {user} has not {lost[:5]}, which were acknowledged", len(lost))
    if twice:
        add_error("doubled", f"the list of {user} has {twice[:5]} more than once", len(twice))
    if invented:
        add_error("doubled", f"the list of {user} has {invented[:5]}, which were refused", len(invented))
    if any(second < first for first, second in pairwise(items)):
        add_error("disordered", f"the list of {user} is not in the order of asking")


def _gifts(clients: list[History], auditors: list[History], add_error: AddError) -> None:
    """All gifts that were given were received, for each user and in total."""
    gifts = [(history, asked) for history in clients for asked in history.of("gift.give")]
    if not gifts:
        return
    shown = {history.part.user: asked for history in auditors for asked in history.of("gift.show")}
    users = sorted({history.part.user for history, _ in gifts})
    if any(user not in shown or not shown[user].acked for user in users):
        add_error("weak", "what was given could not be read at the end")
        return
    for user in users:
        own = [asked for history, asked in gifts if history.part.user == user]
        _totals(f"gifts by {user}", own, shown[user].number("given"), add_error)
        to_user = [asked for _, asked in gifts if asked.fields["to"] == user]
        _totals(f"gifts to {user}", to_user, shown[user].number("taken"), add_error)
    total_given = sum(shown[user].number("given") for user in users)
    taken = sum(shown[user].number("taken") for user in users)
    if total_given != taken:
        kind = "lost" if taken < total_given else "doubled"
        add_error(kind, f"{total_given} gifts were given and {taken} taken", abs(total_given - taken))
