"""A released import path. The code is in `connserver.auth.identity`."""

from connserver.auth.identity import Undecided

__all__ = ["Undecided"]
