"""The admin commands that a gossip process executes or forwards; see `connserver.cluster.admin_api`.

Begin with `requests`, which routes each command to a handler, another node or a worker. `pending_requests`
and `object_listing` track what was forwarded. `answers` handles the commands that describe the cluster, with
results built by `status` and `replica_status`. `replica_commands` handles handoffs and recovery.
`last_copies` finds the groups that the archive cannot restore.
"""
