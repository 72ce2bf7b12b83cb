"""Writes the objects of the partition groups to the archive in PostgreSQL, and loads them from it.

The primary's worker writes committed images in the background; commits never wait for PostgreSQL. `machine`
decides what to write and when, `archiver` is the thread that writes, `sql` has the statements, and
the `pending_*` modules buffer what is not written yet. `rounds` keeps `objects` a consistent snapshot of all
groups. `history` records the causes of changes in the same transactions, and `purge` removes erased users
from that history. `in_flight` finds the messages that a snapshot has caught between two groups.

Fencing: every write transaction begins with an UPDATE of the group's row in `partition_groups` that matches
only the writer's era, and no view or `archived_op` above the writer's. The database thus rejects a deposed
primary, and rows and `archived_op` always change together. If the UPDATE matches no row, the archiver rereads
the row before it concludes that it was deposed, because the reply to an earlier COMMIT may have been lost.
Server-side timeouts abort the transaction of a stalled archiver. A database with replicas must replicate
synchronously; if `archived_op` regresses anyway, the whole group is rewritten and an alert is raised.
"""
