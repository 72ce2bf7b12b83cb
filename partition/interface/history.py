"""Reads the rows of the change history, and what erasures have left of them."""

from partition.archive.former_states import StoredState, former_state, is_erased
from partition.archive.redaction import MARK, REDACTED
from partition.kernel.handlers.causes import is_by_staff, is_payment, new_action
from partition.messages.callers import OPERATOR

__all__ = [
    "MARK",
    "OPERATOR",
    "REDACTED",
    "StoredState",
    "former_state",
    "is_by_staff",
    "is_erased",
    "is_payment",
    "new_action",
]
