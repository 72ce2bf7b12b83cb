"""Prints the change history and undo plans."""
