"""All metrics that /metrics shows, with their types, labels and descriptions.

Names and units follow Prometheus: base units, `_total` for counters. Each series also has the labels
`process` and `node` of its process. Invariant: the values of all other labels are bounded: groups, nodes,
processes, plugins and their methods, and constants.
"""

from __future__ import annotations

from typing import Final, Literal

from msgspec import Struct

LATENCY_BUCKETS_S: Final = (0.0025, 0.005, 0.01, 0.025, 0.1, 0.5, 2.5)
"""Upper bounds of histograms that are measured with the clock of an event loop, which counts milliseconds."""
CALLBACK_BUCKETS_S: Final = (0.0001, 0.0005, 0.0025, 0.01, 0.05, 0.25, 1.0)


class Metric(Struct, frozen=True):
    """One metric. `bounds`: the upper bounds of a histogram's buckets, without infinity."""

    kind: Literal["counter", "gauge", "histogram"]
    help: str
    labels: tuple[str, ...] = ()
    bounds: tuple[float, ...] = ()


METRICS: Final[dict[str, Metric]] = {
    # the supervisor, about each process of its host
    "connserver_process_ready": Metric("gauge", "1 if the process runs and is ready, else 0."),
    "connserver_process_restarts_total": Metric("counter", "Restarts of the process by its supervisor."),
    # gateways, workers and gossip processes
    "connserver_loop_delay_seconds": Metric(
        "histogram",
        "Event loop lag, measured once a second.",
        bounds=LATENCY_BUCKETS_S,
    ),
    "connserver_log_lines_suppressed_total": Metric("counter", "Log lines dropped by rate limits."),
    "connserver_log_lines_lost_total": Metric("counter", "Log lines that could not be written."),
    # gateways
    "connserver_gateway_busy_ratio": Metric(
        "gauge", "The part of the last seconds in which the gateway was not idle."
    ),
    "connserver_gateway_connections": Metric("gauge", "Client connections."),
    "connserver_gateway_requests_total": Metric("counter", "Client requests forwarded to workers."),
    "connserver_gateway_inputs_total": Metric("counter", "Player inputs forwarded to workers."),
    "connserver_gateway_dropped_inputs_total": Metric(
        "counter", "Player inputs dropped because their worker was unreachable or behind."
    ),
    "connserver_gateway_messages_sent_total": Metric("counter", "Replies and events sent to clients."),
    "connserver_gateway_reply_seconds": Metric(
        "histogram", "Time from receiving a client request to its reply.", bounds=LATENCY_BUCKETS_S
    ),
    "connserver_gateway_unanswered_bytes": Metric("gauge", "Size of the requests that wait for a reply."),
    "connserver_gateway_slow_clients_total": Metric(
        "counter", "Clients disconnected because they did not read fast enough."
    ),
    "connserver_gateway_internal_errors_total": Metric(
        "counter", "Connections closed because of an error in the gateway."
    ),
    # the primary worker of a group
    "connserver_group_busy_ratio": Metric(
        "gauge", "The part of the last seconds in which the primary was not idle.", ("group",)
    ),
    "connserver_callback_seconds": Metric(
        "histogram", "Execution time of plugin callbacks.", ("group", "method"), CALLBACK_BUCKETS_S
    ),
    "connserver_commit_seconds": Metric(
        "histogram",
        "Time from submitting entries to their commit; one measurement at a time.",
        ("group",),
        LATENCY_BUCKETS_S,
    ),
    "connserver_committed_entries_total": Metric("counter", "Entries committed by this worker.", ("group",)),
    "connserver_lent_objects": Metric("gauge", "Objects that are lent to transactions.", ("group",)),
    "connserver_stalled_loans": Metric("gauge", "Objects lent for over two seconds.", ("group",)),
    "connserver_loan_waiters": Metric("gauge", "Calls that wait for lent objects.", ("group",)),
    "connserver_postponed_transactions": Metric(
        "gauge", "Transactions that wait for a reload or a failover.", ("group",)
    ),
    "connserver_memory_limit_ratio": Metric(
        "gauge", "The part of worker_memory_mb that is in use; 0 without a limit.", ("group",)
    ),
    "connserver_waiting_jobs": Metric("gauge", "Durable jobs that are queued or await a retry.", ("group",)),
    "connserver_job_delay_seconds": Metric(
        "gauge", "How long the oldest queued durable job has waited.", ("group",)
    ),
    "connserver_timer_delay_seconds": Metric(
        "gauge", "How long the next timer to run has been due.", ("group",)
    ),
    "connserver_dropped_inputs_total": Metric(
        "counter", "Inputs dropped because the ticks of their room were late.", ("group",)
    ),
    "connserver_uncommitted_bytes": Metric(
        "gauge", "Size of the entries that wait for a commit.", ("group",)
    ),
    "connserver_unarchived_entries": Metric(
        "gauge", "Committed entries that PostgreSQL does not have yet.", ("group",)
    ),
    "connserver_objects": Metric("gauge", "Objects in memory.", ("group",)),
    "connserver_sessions": Metric("gauge", "Sessions, with and without a connection.", ("group",)),
    "connserver_rooms": Metric("gauge", "Rooms.", ("group",)),
    # the gossip process of a node
    "connserver_node_alive": Metric(
        "gauge", "1 if the other node `peer` is alive, as far as this node knows, else 0.", ("peer",)
    ),
    "connserver_group_served": Metric(
        "gauge", "1 if the group has a primary, as far as this node knows, else 0.", ("group",)
    ),
    "connserver_replica_primary": Metric(
        "gauge", "1 if the group's primary is on this node, else 0.", ("group",)
    ),
    "connserver_replica_lag_entries": Metric(
        "gauge", "Committed entries that the replica of this node does not have.", ("group",)
    ),
    "connserver_takeovers_total": Metric("counter", "Times that this node became primary of a group."),
    "connserver_handoffs_total": Metric("counter", "Times that this node handed a group over gracefully."),
    "connserver_log_bytes": Metric("gauge", "Size of the entries in the node's log."),
    "connserver_log_limit_bytes": Metric("gauge", "Size at which the log accepts no more (`wal_max_bytes`)."),
    "connserver_disk_size_bytes": Metric("gauge", "Size of a disk that the host writes to.", ("path",)),
    "connserver_disk_free_bytes": Metric("gauge", "Free space on the disk.", ("path",)),
    "connserver_disk_used_bytes": Metric(
        "gauge", "Size of the cluster's `database`, `wal`, `logs` or `backups` on the disk.", ("path", "use")
    ),
    "connserver_disk_left_seconds": Metric(
        "gauge", "Time until the disk is full at the current rate, or +Inf.", ("path",)
    ),
    "connserver_database_bytes": Metric("gauge", "Size of the database, including the change history."),
    "connserver_history_bytes": Metric("gauge", "Size of the change history."),
    "connserver_history_limit_bytes": Metric("gauge", "Size beyond which the history is trimmed, or +Inf."),
    "connserver_history_age_seconds": Metric("gauge", "Age of the oldest change in the history."),
    "connserver_history_left_seconds": Metric("gauge", "Time until the history reaches its limit, or +Inf."),
    "connserver_backup_age_seconds": Metric(
        "gauge", "Age of the newest data in the `local` or `offsite` backups, or +Inf.", ("place",)
    ),
    "connserver_alerts": Metric(
        "gauge",
        "Alerts that `cs-cluster status` shows, by what they are about.",
        ("severity", "about"),
    ),
    "connserver_alert_info": Metric(
        "gauge",
        "1 for each of these alerts while it lasts. `name`: the kind of problem; `subject`: the node, group "
        "or the like that has it.",
        ("severity", "about", "subject", "name"),
    ),
    "connserver_refused_messages_total": Metric(
        "counter", "Malformed messages, by their source.", ("source",)
    ),
}
