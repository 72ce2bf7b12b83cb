"""Changes that operators make to a running group: splits, user erasure, undo and plugin secrets."""
