"""The replicated logs and the worker processes of one node.

Start with `replication`, the state machine that connects each group's replica to its worker. It keeps one
record per worker process (`worker_processes`), which the rest of the gossip process reads. `log_shell` runs
it with sockets, the write-ahead log and the clock. `exit_watch`, `hang_detection` and `crash_notes` detect
workers that have crashed or hung. `entry_batches` and `staggered_sends` reduce how often workers are woken,
and `multicast` how often other nodes are.
"""
