"""The kernel of a partition group: it runs handlers and commits their outcomes."""
