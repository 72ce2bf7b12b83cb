"""The sorted rows of a `Ranking`'s board: a two-level B-tree of objects in one partition.

The root lists pages of up to `MAX_PAGE_ROWS` rows each. One handler can therefore find a row by bisection,
and its place by adding up the sizes of the pages before it.

A new score *moves* a row: it removes the former key and inserts the new one. If the move from A to B is
parked, the move from B to C arrives first. It finds no B, and notes that key as *cancelled*, so that the late
move will not insert it. Until then, the player's row at A is a *stray*.

Invariant: `firsts` holds the key of each page's first row, so the name of a player leaves it with their row.
In stored data it can be stale, but it is then still a lower bound for its page.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from typing import Any, Final
from zlib import crc32

from connserver import Context, Object, Ref
from connserver.parts.board_rows import LeaderboardRow, client_row

MAX_PAGE_ROWS: Final = 1000
LARGE_ROW_BYTES: Final = 400
MAX_PAGE_BYTES: Final = 500_000
"""A page is also split when a large row brings its text above this size, so that it fits into an object."""
MAX_CANCELLED: Final = 1000
COLUMNS: Final = ("players", "scores", "times", "shown", "pictures")

Key = list[Any]
"""What rows are sorted by: `[score, time, player]`, with the score negated if higher scores are better."""


def sort_key(score: int, time: float, player: str, *, lowest: bool) -> Key:
    """Return the key of a row. Of equal scores, the earlier one is better."""
    return [score if lowest else -score, time, player]


class Page(Object):
    """Consecutive rows, as parallel lists."""

    players: list[str] = []  # copied for each object
    scores: list[int] = []
    times: list[float] = []  # when the scores were reached
    shown: list[str] = []
    pictures: list[str] = []


class Root(Object):
    """The pages of a board, as parallel lists. No page is empty."""

    pages: list[Ref[Page]] = []  # copied for each object
    counts: list[int] = []  # the number of rows on each page
    firsts: list[list[Any]] = []  # the key of each page's first row
    cancelled: list[str] = []  # the tags of keys that were removed, but not found


class PagedOrder:
    """Reads and changes the rows of one board during one handler."""

    def __init__(self, ctx: Context, root: Root, page_kind: type[Page], *, lowest: bool) -> None:
        self._ctx = ctx
        self._root = root
        self._page_kind = page_kind
        self._lowest = lowest

    def __len__(self) -> int:
        return sum(self._root.counts)

    def index(self, key: Key) -> int | None:
        """Return the number of rows before the row with this key, or None if there is no such row."""
        position = self._find(key)
        if position is None:
            return None
        number, offset = position
        return sum(self._root.counts[:number]) + offset

    def rows(self, after: int, count: int) -> list[LeaderboardRow]:
        """Return up to `count` rows as clients receive them, skipping the first `after`."""
        return [
            client_row(
                index, page.players[offset], page.scores[offset], page.shown[offset], page.pictures[offset]
            )
            for index, page, offset in self._positions(after, count)
        ]

    def keys(self, after: int, count: int) -> list[Key]:
        """Return the keys of up to `count` rows, skipping the first `after`."""
        return [self._key_at(page, offset) for _, page, offset in self._positions(after, count)]

    def _positions(self, after: int, count: int) -> Iterator[tuple[int, Page, int]]:
        """Yield the index, page and offset of each row in a range."""
        skipped = 0
        stop = max(0, after) + count
        for number, size in enumerate(self._root.counts):
            if after < skipped + size and skipped < stop:
                page = self._page(number)
                for offset in range(max(0, after - skipped), min(size, stop - skipped)):
                    yield skipped + offset, page, offset
            skipped += size

    def is_cancelled(self, key: Key) -> bool:
        """Whether the row with this key was removed before it was inserted."""
        return bool(self._root.cancelled) and _tag(key) in self._root.cancelled

    def may_have_strays(self, player: str) -> bool:
        """Whether a move of this player has not arrived, so that its former row may still be here."""
        prefix = f"{_checksum(player)} "
        return any(tag.startswith(prefix) for tag in self._root.cancelled)

    def strays(self, keys: Iterable[Key]) -> list[Key]:
        """Return the keys that are outdated, because a later key of the same player is cancelled."""
        latest: dict[str, float] = {}
        for player, _, time in map(str.split, self._root.cancelled):
            latest[player] = max(latest.get(player, 0.0), float(time))
        if not latest:
            return []
        outdated = []
        for key in keys:
            _, reached_at, name = key
            if reached_at < latest.get(_checksum(name), 0.0):
                outdated.append(key)
        return outdated

    def insert(self, key: Key, score: int, shown: str, picture: str) -> None:
        """Add a row, unless its removal has come first."""
        root = self._root
        if self.is_cancelled(key):
            root.cancelled.remove(_tag(key))
            return
        if not root.pages:
            root.pages.append(self._ctx.objects.create(self._page_kind, near=root).ref)
            root.counts.append(0)
            root.firsts.append(key)
        number, offset = self._bisect(key)
        page = self._page(number)
        _, time, player = key
        for column, value in zip(COLUMNS, (player, score, time, shown, picture), strict=True):
            getattr(page, column).insert(offset, value)
        root.counts[number] += 1
        if offset == 0:
            root.firsts[number] = key
        if root.counts[number] > MAX_PAGE_ROWS:
            self._split(number)
        elif _text_bytes(player, shown, picture) > LARGE_ROW_BYTES:
            self._split_if_large(number)

    def set_profile(self, key: Key, shown: str, picture: str) -> None:
        """Replace the profile in the row with this key, if there is such a row and it has a profile."""
        position = self._find(key)
        if position is None:
            return
        number, offset = position
        page = self._page(number)
        if page.shown[offset]:
            page.shown[offset] = shown
            page.pictures[offset] = picture
            if _text_bytes(key[2], shown, picture) > LARGE_ROW_BYTES:
                self._split_if_large(number)

    def search(self, player: str, numbers: range) -> Key | None:
        """Scan some pages for a player's row, and return its key."""
        for page in map(self._page, numbers):
            if player in page.players:
                return self._key_at(page, page.players.index(player))
        return None

    def replace_stale_keys(self, player: str) -> None:
        """Update the keys in `firsts` that name this player."""
        for number, key in enumerate(self._root.firsts):
            if key[2] == player:
                self._root.firsts[number] = self._key_at(self._page(number), 0)

    def remove(self, key: Key) -> None:
        """Remove the row with this key. If there is none, its insertion may be late, and is cancelled."""
        position = self._find(key)
        if position is None:
            self._root.cancelled = [*self._root.cancelled, _tag(key)][-MAX_CANCELLED:]
            return
        root = self._root
        number, offset = position
        page = self._page(number)
        for column in COLUMNS:
            del getattr(page, column)[offset]
        root.counts[number] -= 1
        if not root.counts[number]:
            self._ctx.objects.delete(page)
            del root.pages[number], root.counts[number], root.firsts[number]
        elif offset == 0:
            root.firsts[number] = self._key_at(page, 0)

    def _split_if_large(self, number: int) -> None:
        page = self._page(number)
        if _text_bytes(*page.players, *page.shown, *page.pictures) > MAX_PAGE_BYTES:
            self._split(number)

    def _split(self, number: int) -> None:
        root = self._root
        page = self._page(number)
        half = len(page.players) // 2
        upper = self._ctx.objects.create(self._page_kind, near=root)
        for column in COLUMNS:
            values = getattr(page, column)
            setattr(upper, column, values[half:])
            del values[half:]
        root.pages.insert(number + 1, upper.ref)
        root.firsts.insert(number + 1, self._key_at(upper, 0))
        root.counts[number : number + 1] = [half, len(upper.players)]
        self._split_if_large(number + 1)
        self._split_if_large(number)

    def _find(self, key: Key) -> tuple[int, int] | None:
        """Return the page number and offset of the row with this key, or None."""
        if not self._root.pages:
            return None
        number, offset = self._bisect(key)
        page = self._page(number)
        if offset < len(page.players) and self._key_at(page, offset) == key:
            return number, offset
        return None

    def _bisect(self, key: Key) -> tuple[int, int]:
        """Return the page number and offset at which a row with this key belongs."""
        number = max(0, bisect_right(self._root.firsts, key) - 1)
        page = self._page(number)
        return number, bisect_left(
            range(len(page.players)), key, key=lambda offset: self._key_at(page, offset)
        )

    def _key_at(self, page: Page, offset: int) -> Key:
        return sort_key(page.scores[offset], page.times[offset], page.players[offset], lowest=self._lowest)

    def _page(self, number: int) -> Page:
        page = self._ctx.objects.get(self._root.pages[number], self._page_kind)
        assert page is not None
        return page


def _checksum(player: str) -> str:
    return f"{crc32(player.encode()):x}"


def _tag(key: Key) -> str:
    score, time, player = key
    return f"{_checksum(player)} {score} {float(time)}"


def _text_bytes(*texts: str) -> int:
    return len("".join(texts).encode())
