"""The states of an `sql` process that the alert `sql-stale` depends on. It reports them as its endpoint."""

from typing import Final

CURRENT: Final = "schema "
"""Followed by the views' schema: the latest refresh has succeeded."""
FAILING: Final = "not updating: "
"""Followed by the reason."""
