"""Lists the rows of all partition groups one page at a time.

Invariant: a page is either the last one, or says where the next begins. If a group does not answer, the
listing fails instead of skipping that group.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from typing import Final

from connserver.admin.client import Admin
from connserver.cluster.admin_api.base import Page, Request
from connserver.errors import ClusterError

PAGE_TIMEOUT_S: Final = 0.25
"""After this time, a search returns the rows that it has found so far. The next page continues it."""
FIRST_PAGE: Final = "0."
"""The cursor of the first page of `read_page`. Unlike "", it cannot be mistaken for the end of a listing."""


def read_page[RowT](
    admin: Admin, request: Callable[[int, str, int], Request[Page[RowT]]], after: str, limit: int
) -> Page[tuple[int, RowT]]:
    """Return up to `limit` rows, each with its group. `after` is "", or the `next` of the previous page.

    `request(group, after, limit)` creates the request for a page of one group.
    """
    number, _, position = after.partition(".")
    if not re.fullmatch(r"[0-9]{0,9}", number):
        raise ClusterError(
            f"{after[:60]!r} is not a valid pagination cursor: use the `next` of the previous page"
        )
    group = int(number or 0)
    group_count = len(admin.groups)
    rows: list[tuple[int, RowT]] = []
    deadline = time.monotonic() + PAGE_TIMEOUT_S
    while group < group_count and len(rows) < limit and time.monotonic() < deadline:
        page = admin.call(request(group, position, limit - len(rows)))
        rows += [(group, row) for row in page.rows]
        position = page.next
        if not position:
            group += 1
    return Page(rows, f"{group}.{position}" if group < group_count else "")
