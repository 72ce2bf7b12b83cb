"""The parts of the worker process that exist in every role. `partition.worker` connects them.

* `gossip_link`, `attachment`, `listener`: its connections.
* `role_rules`, `promotion`, `globals_reset`: becoming the primary, and ceasing to be it.
* `worker_state`, `state_loading`, `plugin_loading`, `load_progress`, `main_thread`: loading the group.
* `archived_groups`, `regrouping`: dividing archived data into other groups, before it is loaded.
* `checkpointer`: checkpoints.
* `worker_memory`, `memory`, `load_guard`, `reclaimer`: limiting and freeing memory.
* `admin_commands`, `plugin_commands`, `polled_command`: operators' commands, and those that change plugins.
  `index_builder` and `deferred_check` do their long work.
* `report`, `metrics`, `incident_file`: what operators see.
* `half_done`: the exit after an unhandled exception.
"""
