"""The partition worker: one process per partition group and node, which executes the group's callbacks.

`worker` is the process, and `role_rules` decides what it does when its replica grants or revokes the primary
role. The subpackages, from the bottom up: `objects` (the store), `callbacks` (plugins and how they are
called), `group` (sessions, rooms and calls as a state machine), `archive` (PostgreSQL), `serving` (a
primary's streams and commits) and `versions` (which plugins run). `native` loads C++ plugins; `testing` is
for plugin authors.
"""
