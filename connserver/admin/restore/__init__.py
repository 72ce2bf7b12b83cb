"""Replaces a game's data with that of a backup, for `restore`, `up --from` and `deploy --from`.

The *leader* is the machine that has the embedded PostgreSQL, or any one with an external database.

1. `planning` assembles the backup on the leader and checks it, while the game runs.
2. Each machine writes a `journal` and stops. It cannot start while it has one.
3. The leader saves the present data. Then one transaction replaces the tables, and gives them a new cluster
   id. That is the commit point (`switch`).
4. Each machine replaces its logs and placement if that has committed, removes its journal, and starts.

One machine does steps 2 to 4 in one detached task (`steps`). Several are led through them by `remote`, as in
a two-phase commit. A machine without game data has nothing to stop or save (`new_game`).

Invariant: after an interruption, the id in the database decides whether a restore is completed or abandoned.
"""
