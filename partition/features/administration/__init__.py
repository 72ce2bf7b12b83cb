"""Changes that operators make to a running group: splits, undo and plugin secrets."""
