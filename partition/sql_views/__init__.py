"""Maintains the SQL views of the world: one for each kind, over a table with its decoded objects.

PostgreSQL cannot decode MessagePack or run a plugin's migrations, so a separate process does, one for the
whole cluster. It reads only the archive, where `objects` is a consistent snapshot of all groups that includes
the plugins' code. Workers and archivers take no part, so they are neither slowed nor blocked by it.

Start with `refresh`. `declared_kinds` loads the plugins, `definitions` maps their kinds to columns and their
objects to rows, `names` chooses identifiers, and `in_flight` adds what is between two groups.

Invariant: a snapshot is decoded by the plugins stored in it. Nothing that writes the archive knows of the
views.
"""
