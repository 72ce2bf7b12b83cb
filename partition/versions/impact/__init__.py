"""Counts the stored data that a plugin change would delete, orphan or leave without a handler.

The new version runs only in a separate process, which returns its `outline`. The worker compares that with
the outline of the running version, and reads a snapshot of its objects (`census`) only where they differ.
Start with `assess`; `retentions`, `pending_work` and `maps` have one topic each.
"""
