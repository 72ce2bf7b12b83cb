"""A released import path. The code is in `connserver.protocol.names`."""

from connserver.protocol.names import (
    CONDUCT,
    DISMISS,
    JUDGE,
    LIST_REPORTS,
    composed,
    invisible_in,
    is_displayable,
)

__all__ = ["CONDUCT", "DISMISS", "JUDGE", "LIST_REPORTS", "composed", "invisible_in", "is_displayable"]
