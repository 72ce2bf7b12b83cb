"""Recovery of groups whose log is lost on a majority of their replicas.

`survey` asks the nodes, `sources` chooses a log or the archive for each group, `rewind` decides whether all
groups return to a common point in time, and `recover` is the operation.
"""
