"""All that the tools may import from the worker. They reach a running one through the admin API instead.

* `objects`, `worlds`, `history`: how to read what workers have stored.
* `archive`, `ledger`, `rehearsal`, `sql_views`: work on a whole archive, as restores and deployments do.
* `plugins`, `plugin_check`: load plugins into the calling process.
* `undo`, `exports`: the rules that both sides of these operations follow.

Each module loads a part of the worker, so a command imports it in the function that needs it. If a tool needs
several of the worker's internals, add one function here that does the job.
"""
