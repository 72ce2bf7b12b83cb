"""Counts the stored data that a plugin change would delete or orphan through its retentions and maps.

The new version runs only in a separate process, which returns its `outline`. The worker compares that with
the outline of the running version, and reads a snapshot of its objects (`census`) only where they differ.
Start with `assess`; `retentions`, `maps` and `routes` have one topic each. For types, see `compatibility`.
"""
