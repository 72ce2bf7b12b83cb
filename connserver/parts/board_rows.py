"""The rows that `Leaderboard` and `Ranking` accept from games and return to clients."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NotRequired, TypedDict

from connserver.limits import KEY_CHARS, LARGEST_INTEGER

MAX_ROWS: Final = 100
"""The maximum number of rows in the reply of `top`, and on each side of the caller in that of `around`."""


class LeaderboardRow(TypedDict):
    """`shown` and `picture` are from the player's profile, if the board has it."""

    place: int
    name: str
    score: int
    shown: NotRequired[str]
    picture: NotRequired[str]


def check_player(player: str) -> None:
    """Raise `ValueError` if a board cannot list this name."""
    if not 0 < len(player) <= KEY_CHARS:
        raise ValueError(f"a name on a leaderboard must have 1 to {KEY_CHARS} characters, not {player!r}")


def name_and_picture(profile: Mapping[str, Any] | None) -> tuple[str, str]:
    """Return the display name and the picture of a profile, as a board stores them."""
    shown, picture = (str((profile or {}).get(field, "")) for field in ("name", "picture"))
    return shown[:KEY_CHARS], picture if len(picture) <= KEY_CHARS else ""


def clamp_score(score: int) -> int:
    """Limit a score to the integers that can be stored and sent."""
    return min(max(-LARGEST_INTEGER, score), LARGEST_INTEGER)


def clamp_count(count: int) -> int:
    """Limit the number of rows that a client asked for."""
    return min(max(0, count), MAX_ROWS)


def window_around(index: int, count: int) -> tuple[int, int]:
    """Return the first index and the length of a window with `count` rows on each side of `index`."""
    return max(0, index - count), count + 1 + min(index, count)


def client_row(index: int, player: str, score: int, shown: str, picture: str) -> LeaderboardRow:
    """Return a row as clients receive it. `index` counts from 0."""
    row: LeaderboardRow = {"place": index + 1, "name": player, "score": score}
    return row | {"shown": shown, "picture": picture} if shown else row
