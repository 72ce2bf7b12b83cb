"""Limits on sizes, counts and durations, each with its rationale.

`Limits` holds the ones that `[limits]` in cluster.toml can change. The constants are part of the protocol or
the design. A value that only one module needs, such as a batch size or a retry delay, usually belongs in that
module.

The standalone client includes this module without `connserver.system`. Durations that cover imports are those
for Linux, and are multiplied by `system.IMPORT_TIME_FACTOR` where they are used.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from connserver import client_constants
from connserver.util.backoff import Backoff


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Limits for a gateway's clients. Sizes are in bytes and times in milliseconds.

    * `worker_memory_mb`: the data of one worker process, in MiB; 0 for no limit, and "auto" for a share of
      the machine.
    * `logins_per_minute`, `new_users_per_hour`: per client address; 0 for no limit. The whole allowance can
      be used in one burst, which lets all `connections_per_address` log in after a restart.
    """

    message_bytes: int = 65_536
    login_message_bytes: int = 16_384
    nesting_levels: int = 32
    fields: int = 64
    login_ms: int = 5_000
    message_ms: int = 10_000
    messages_per_s: int = 200
    bytes_per_s: int = 65_536
    burst: int = 4
    unsent_bytes: int = 1_048_576
    connections: int = 65_536
    connections_per_address: int = 1_024
    requests_in_flight: int = 128
    worker_memory_mb: int | Literal["auto"] = 0
    logins_per_minute: int = 1_200
    new_users_per_hour: int = 1_200


LOGIN_LIMIT = "logins_per_minute"
NEW_USER_LIMIT = "new_users_per_hour"
"""The `code` of a `rate_limited` error from the limit with this name; likewise for LOGIN_LIMIT."""

# --- protocol 1 ---------------------------------------------------------------------------------
PROTOCOL_VERSION = 1
"""The version in `hello`; a client that sends none means 1."""
LARGEST_INTEGER = 2**53 - 1
"""The largest integer that every encoding and client language represents exactly."""
NAME_CHARS = 64
"""Length of the name of a field or method."""
KEY_CHARS = 256
"""Length of a map key in a message or object, and of a volatile value's key. Any user or room name fits."""
DETECTION_SKIP_BYTES = 16
"""Bytes of byte order mark and whitespace that are skipped before the encoding is detected."""
MAX_CACHED_REPLIES = 128
"""Replies cached per session for exactly-once execution. A client may have this many requests in flight."""
USER_NAME_CHARS = 255
"""Length of a user name: the maximum that OpenID Connect allows for `sub`."""

ROOM_NAME_CHARS = 128
"""Length of the name of a room."""
ROOM_NAME_BYTES = 4 * ROOM_NAME_CHARS
"""Size of the name of a room in UTF-8."""
ROOM_NAMES_BYTES = 65_536
"""Total UTF-8 size of a session's room names, which are rewritten whenever the session changes."""
ROOM_HISTORY = 256
"""Events that a room keeps for `history` and for resumed sessions."""
DEPARTURES_PER_SESSION = 64
"""Ended memberships whose reason a session remembers, in case its client has missed `room.left`."""
ENDING_EVENT_BYTES = 256 << 10
"""Size of the last events that are kept when a room closes or removes a member. Older ones become a gap."""
ENDINGS_BYTES = 8 << 20
"""Last states and events that a group keeps in memory for members who seemed connected. It stores as much
again for those who were offline. Beyond this, a returning client gets a gap."""
ROOM_WHO_PAGE = 256
"""Members in one page of room.who."""
ROOM_WHO_BYTES = 49_152
"""UTF-8 size of the names in one page of room.who, so that it fits a client's default message limit."""
ROOM_VALUES_PER_MEMBER = 64
"""Volatile values of one member in a room. Beyond this, the oldest is evicted."""
ROOM_OWN_VALUES = 16_384
"""Volatile values that plugins set on a room itself. Beyond this, the oldest is evicted."""
ROOM_VALUE_BYTES = 8_192
"""Packed size of one volatile value: it is sent at every change, up to `send_hz` times a second."""
DEFAULT_SEND_HZ = 20.0
"""Updates a second of a room's fast fields and volatile values, unless its kind declares `send_hz`."""
MAX_SEND_HZ = 60
"""Highest `send_hz` of a room kind."""
ROOM_STATE_BYTES = 49_152
"""Size of the changes in one `room.state`. More are sent in several messages, so that each is within a
client's default limit."""
ROOMS_PER_SESSION = 1_024
"""Rooms that one session may be in: they are stored with it, and each is notified when it ends. The sessions
of a user share this number for the rooms that they join by themselves."""
WATCHERS_PER_OBJECT = 256
"""Sessions that may watch one object. Its `on_watch` runs for each of them whenever it changes."""
MATCHES_PER_USER = 16
"""Rooms of one kind with a member limit and a tick handler that a user may be in: each one costs CPU time."""
STAFF_ROLE = "staff"
"""The role of the users who skip the waiting line."""
GUEST_ROLE = "guest"
"""Role of anonymous users. A guest's object is deleted with their last session."""
BOT_ROLE = "bot"
"""Role of sessions that plugins create. Other bots do not receive their messages in rooms."""
SESSION_ROLES = 32
"""Roles in one login; they are stored with the session."""
CLAIMS_BYTES = 4 << 10
"""Size of a login's claims other than roles; they are stored with the session."""
USER_ROLES = 32
"""Roles that an operator may give to a user, in addition to those of the login."""
SESSIONS_PER_USER = 64
"""Sessions per user. A new one replaces the oldest without a connection."""

# --- inside the cluster -------------------------------------------------------------------------
SOCKET_HIGH_WATER = 100_000
"""Messages that a ZeroMQ socket queues: more than any burst, without exhausting memory."""
PIPE_UNREAD_BYTES = 64 << 20
"""Unread bytes on a pipe. Further messages are dropped, and the process requests them when it continues."""
SUBSCRIBER_PING_MS = 1_000
"""Interval of heartbeats between subscriber and publisher, which ZeroMQ sends also while a callback is
running."""
SUBSCRIBER_LOST_MS = 2_000
"""Silence after which either end drops the connection. Until then published messages are kept in memory."""
DEALER_LOST_MS = 5_000
"""Time for which a peer may accept no TCP data before the connection of a DEALER and a ROUTER is replaced."""
STREAM_RETAINED_MESSAGES = 8_192
"""Unacknowledged messages of a stream. Beyond this, the stream is reopened."""
STREAM_PROBE_MS = 200
"""Time without an acknowledgement after which a sender probes the receiver."""
BATCH_ITEMS = 2_048
"""Requests in one message to a worker, which processes a message in one turn."""
FLUSH_DELAY_MS = 1.0
"""Longest wait for more outputs before a batch is sent, if the loop is busy."""
ID_RANGE = 4_096
"""Object ids reserved at once, so that creating an object needs no log entry."""
WIRE_MESSAGE_BYTES = 64 << 20
"""Largest message between processes."""
ENTRY_BYTES = 32 << 20
"""Largest entry of a group's log; one message may contain several."""
ADMIN_ROWS = 1_000
"""Rows in one admin reply; longer lists are paginated."""
SQL_DEFAULT_ROWS = 1_000
SQL_MAX_ROWS = 250_000
"""Rows in the result of an operator's SQL query: unless it asks for more, and at most."""
SQL_TIMEOUT_S = 30
"""Time limit of an operator's SQL query. Only the command line can raise it."""

# --- gossip -------------------------------------------------------------------------------------
GOSSIP_HEARTBEAT_MS = 200
"""Interval of a node's heartbeats for membership and routes. Replication has separate heartbeats."""
GOSSIP_SUSPECT_MS = 600
"""Silence after which a node is suspected: one heartbeat may be lost or late."""
GOSSIP_DEAD_MS = 1_500
"""Silence after which a node of a small cluster counts as dead, within the two seconds an operator waits."""
SMALL_CLUSTER_NODES = 8
"""Clusters with more nodes pace their gossip (`gossip.membership.pacing`), and multicast their logs."""
GOSSIP_URGENT_MS = 20
"""A change is published at once, unless a heartbeat was sent within this time; then with the next one."""
GOSSIP_RECORD_MS = 1_000
"""Shortest interval between versions of a node's record that differ only in numbers."""
GOSSIP_RETRY_MS = 500
"""Time after which a missing record or introduction is requested again."""
GOSSIP_RECONNECT_MS = 3_000
"""Interval at which the sockets to a silent peer are recreated: after a link failure, a SUB can hang forever.
"""
GOSSIP_MESSAGE_BYTES = 4 << 20
"""Largest message between gossip processes: ten times the record of a large node."""
RECORD_ROWS = 2_048
"""Rows of one kind in a node's record: twice the workers of the largest possible cluster."""
FAILURE_CHARS = 1_000
"""Length of the reason that a gossip process gives in its last heartbeat."""
RECORD_TEXT_CHARS = 2_000
"""Length of any string in a node's record; reasons and endpoints are much shorter."""
INCARNATION_LIMIT = 1 << 40
"""Incarnations are smaller than this, which allows one per second for 30,000 years."""
ROLE_MS = 500
"""Interval of Role messages to an attached worker. An idle worker does its regular work when one arrives."""
REPORT_TIMEOUT_MS = 5_000
"""Gateways report every second and supervisors every two; after this silence they count as stopped."""
GATEWAYS_PER_NODE = 256
"""Gateways whose reports a node keeps."""
WORKER_RECORD_BYTES = 16_384
"""Packed size of a worker's record, so that the records of 64 workers fit in one message. A larger record
loses its purely informational rows.
"""
ADMIN_PENDING = 256
"""Total admin requests in flight to workers."""
ADMIN_FORWARD_MS = 5_000
"""Timeout of an admin request to a worker."""
ADMIN_PLUGIN_MS = 30_000
"""Timeout of an admin request that changes plugins, which are first loaded in a separate process."""

# --- the archive --------------------------------------------------------------------------------
ARCHIVE_DIRTY_BYTES = 256 << 20
"""Images that a worker keeps while PostgreSQL is down. If there are more, they are dropped, and the whole
group is written when PostgreSQL is back."""
ARCHIVE_ROW_BYTES = 200
"""Memory overhead of a buffered image, in addition to its data."""
PACKED_TABLE_ROWS = 256
"""A worker packs the idle objects of one kind in one partition only if they are at most this many."""
PACKED_ROW_BYTES = 512
"""Idle objects are packed only if their average size is at most this."""
ARCHIVE_STATEMENT_ROWS = 1_000
"""Rows in one statement. More are not faster, and cost memory in PostgreSQL."""
ARCHIVE_STATEMENT_BYTES = 2 << 20
"""Data in one statement, for groups with large objects: the driver has several copies of it. At least one row
is written."""
ARCHIVE_RETRY_MS = Backoff(100, 5_000)
"""Backoff between attempts to reach PostgreSQL."""
ARCHIVE_LAGGING_MS = 2_000
"""The archive counts as lagging if the oldest operation that it lacks is older than this."""

# --- plugins ------------------------------------------------------------------------------------
OBJECT_BYTES = 1 << 20
"""Packed size of one object: it is checked and packed completely at every change."""
NEARBY_BYTES = 2_048
"""The packed size of the fields of an entity that nearby players see."""
GAME_STATE_BYTES = 16_384
"""The packed size of the values of a `GameState`."""
GAME_STATE_EVENTS_PER_S = 10_000
"""Events that the changes of one `GameState` send to all clients together. Faster changes are merged."""
GAME_STATE_DELAY_S = 1.0
"""How long a merged change of a `GameState` waits at most, however many clients there are."""
WORLD_STATE_BYTES = 4_096
"""The packed size of the values of a `WorldState`."""
TRACKED_ENTITIES = 32
"""Entities that one avatar can track."""
MAX_REWIND_S = 2.0
"""Largest `rewind_s` of a fast field, and largest age of `ctx.render_time`."""
SNAPSHOT_BYTES = 8 << 20
"""Packed size of an object's transient and fast fields. Larger ones are reported, and reset by a failover."""
SNAPSHOT_ENTRY_BYTES = 16 << 20
"""Size up to which snapshots can fill a log entry. One partition's snapshots are always in the same entry."""
OUTGOING_DEPTH = 31
"""Nesting within one value of a result or event, so that the whole message is within a client's default
limit."""
OUTGOING_VALUES = 65_536
"""Values in all lists and maps of one result, event or call."""
REPLAY_BYTES = 2 << 20
"""Size of the events replayed to a resumed session, per room and for the session itself. Older events are
reported as missing.
"""
OUTGOING_BYTES = 4 << 20
"""Characters and bytes in one result, event or call: replies and histories of rooms are stored."""
CALLBACK_BYTES = 16 << 20
"""Packed size of all objects that one callback may change: they are in one log entry."""
CALLBACK_SENDS_BYTES = 8 << 20
"""Packed size of everything that one callback sends, if it is more than one message: it is in the same log
entry, and messages to users are in it twice."""
CALLBACK_EFFECTS = 4_096
"""Messages, calls, timers and background jobs that one callback may create."""
SEARCH_PAGE_ITEMS = 100
"""Items on one page of `ctx.objects.search`."""
SEARCH_PAGE_BYTES = 64 << 10
"""Packed size of the items at which a page ends early."""
SEARCH_TEXT_BYTES = 128
"""The part of a text that a search uses for prefixes, ranges and the order. Equality uses all of it."""
SEARCH_COLLECTION_ITEMS = 1_000
"""Items up to which a searched set, list or dict can grow. Every replica encodes them after each write."""
SEARCH_WORDS_CHARS = 1_000
"""The part of a text in which queries and searches find words."""
SEARCH_OPERANDS = 100
"""Values or words in one condition of a query or a search."""
SEARCH_TIMEOUT_S = 10.0
"""Time after which a search fails unless all groups have answered."""
SEARCHES_PER_USER = 8
"""Searches that one user's calls can have running in one group."""
SEARCHES_PER_GROUP = 256
"""Searches that the handlers of one group can have running."""
BORROWED_OBJECTS = 16
"""Objects that one transaction can borrow, besides `me`."""
HANDLER_CHUNKS = 64
"""Chunks that a handler can read and change if it changes tiles."""
BORROWED_BYTES = 1 << 20
"""Packed size of the objects that one transaction borrows: they travel in one message."""
STALLED_LOAN_S = 2.0
"""How long an object can be lent, or a group silent, before clients get `busy` instead of waiting for it."""
BLOCKED_TIMER_S = 30.0
"""How long a blocked timer holds up its object's later timers and requests, unless a group is down."""
OVERDUE_TIMER_CHAIN = 1_000
"""How many timers with past times an object can add ahead of its waiting timers and requests."""
WAITING_TRANSACTIONS = 64
"""Transactions of one user that can wait for one object while a client awaits their results."""
MIN_TIMER_PERIOD_S = 0.1
"""The shortest period of a repeating timer, each of whose runs is written to the log."""
HANDLER_RETRIES = 4
"""Further attempts that a timer, call or hook gets after a timeout, before it is parked or fails."""
PARKED_REFUSAL_BYTES = 256 << 10
"""A user's failed work of one method in one group, beyond which requests that would add to it are refused."""
QUEUED_REFUSAL_BYTES = 4 << 20
"""That limit for calls that wait behind a retry. They count separately for the next three limits too."""
PARKED_BYTES_PER_USER = 8 << 20
"""A user's failed work of one method in one group, beyond which further failures are discarded."""
PARKED_BYTES = 32 << 20
"""That limit for all users of a group together, and again for the work that no user has caused."""
PARKED_RESERVE_BYTES = 16 << 10
"""Failed work that is kept for each user and method even when PARKED_BYTES is used up."""
PARKED_EACH_BYTES = 1 << 20
"""Failed runs of one method in one group at which `ctx.each` pauses: about 1,400 with small arguments."""
DISCARDED_PER_METHOD = 1_000
"""Discarded work of one method that a group lists. The user with the most then loses the oldest entry."""
UNFINISHED_ROOMS = 4_096
"""Empty rooms of a group that wait for their failed timers and calls. Further ones end without them."""
DEFERRED_HANDLERS = 256
"""Inputs, messages and area handlers that can wait for one lent entity. Further ones are dropped."""
STEP_CREDIT_S = 0.5
"""A member can make up for this many seconds of missed inputs to a method with `step_hz`."""
METHOD_BURST_S = 0.25
"""Burst capacity of a method's rate limit, in seconds of its `rate_hz`. Networks deliver in bursts."""
BUCKET_SWEEP_THRESHOLD = 65_536
"""Token buckets of one kind that a process holds before it evicts the full ones."""
INITIAL_STATE_BYTES_PER_S = 1 << 20
"""Average rate of initial state sent to one user's clients when they join rooms and resume sessions: the full
state of a large game every second.
"""
INITIAL_STATE_BURST_BYTES = 8 << 20
"""Burst of initial state per user, such as twice the histories of 50 rooms. Further joins are delayed."""
INITIAL_STATE_MAX_BYTES = 32 << 20
"""Hard limit on a user's initial state from the rooms of one group, which cannot know whether the joins were
delayed. Further joins are rejected.
"""
SLOW_CALLBACK_MS = 20.0
"""A callback that takes longer is logged: all other callbacks of the worker had to wait."""
TRACEBACK_CHARS = 16_384
"""Length of the traceback stored for an incident; its end is kept."""
INCIDENTS_BYTES = 16 << 20
"""Size at which a node's file of incidents is rotated; one old file is kept."""
PLUGIN_FILE_BYTES = 65_536
"""Largest plugin.toml."""
NATIVE_LIBRARY_BYTES = 256 << 20
"""Largest library of a plugin: it is copied into memory before it is loaded."""
NATIVE_SYMBOLS = 200_000
"""Exported symbols of a library that are checked; a plugin needs one."""
NATIVE_TYPE_DEPTH = 8
"""Nesting such as "list of" in the type of a field or argument."""
COMPILER_TIMEOUT_S = 600
"""How long a compiler may take for one plugin."""
COMPILER_OUTPUT_CHARS = 32_768
"""Length of the compiler output that is shown; the first error is at its beginning."""
PLUGIN_FILES = 512
"""Files of one plugin: code and small tables. Assets must be served by other means."""
PLUGIN_BYTES = 128 << 20
"""Size of all unpacked files of one plugin: about as many CSV maps as fit PLUGIN_PACKED_BYTES."""
PLUGIN_PACKED_BYTES = 3 << 20
"""Compressed code of one plugin version: it is sent in one message between gossip processes."""
PLUGIN_PART_BYTES = 768 << 10
"""Code in one object of the group's state; less than OBJECT_BYTES."""
PLUGIN_CODE_SLOTS = 4_096
"""Objects in which a group stores the code of its plugins: enough for 1,000 versions of the largest size."""
PLUGIN_TEST_S = 60
"""After this long without finishing one batch of objects, the check of a migration counts as hung."""
PROCESS_START_S = 60
"""How long a new interpreter may take to import ConnServer, with a cold disk cache and a virus scanner."""
PLUGIN_CHECK_S = 12.0
"""How long a new version of a plugin may take to load, during its validation and in each worker."""
PLUGIN_CHECK_MEMORY_BYTES = 2 << 30
"""Memory limit of the process that checks a plugin, so that loading it cannot starve the group."""
SAMPLED_ENTITIES = 64
"""Entities of each kind whose chunks a plugin change generates, to see if it keeps their spawn point."""
SAMPLED_ENTITY_BYTES = 8 << 20
"""Total size of those entities."""
PLUGIN_RETRY_S = 2.0
"""Interval at which a worker tries again to load plugins that could not be loaded."""
PLUGIN_FALLBACK_DELAY_S = 10.0
"""After a group has had no primary for this long, its workers try the current contents of the plugin
directories.
"""
LOGIN_WAIT_S = 5
"""How long a login can wait for background functions."""
LINE_LOGINS = 50_000
"""Logins in the waiting line of one partition group. Further ones are refused with `full`."""
LINE_LOGINS_PER_USER = 4
"""Logins of one user in the waiting line. Some may be from connections that have died unnoticed."""
LINE_LOGIN_BYTES = 8_192
"""Size of a login, with its claims, that can stay in the waiting line for any time."""
LINE_HOLD_S = 5
"""How long a full game holds the login of a client that cannot wait in line, before it answers `full`."""
LINE_MEMORY_S = 120
"""How long a user who has left the waiting line keeps their place."""
LOGIN_THREADS = 16
"""Threads of one worker for each background function that logins wait for, unless it names a queue."""
MIN_HISTORY_BYTES = 16 << 20
"""The change history is never trimmed to a smaller budget."""
LOG_FILE_BYTES = 16 << 20
"""Size at which a process's log is rotated; one old file is kept."""
BACKGROUND_JOBS = 1_024
"""Non-durable background jobs waiting in one worker; further ones are refused as overloaded."""
BACKGROUND_QUEUE_JOBS = 64
"""Jobs waiting in one named background queue of a worker: about two seconds of password hashing."""
BACKGROUND_THREADS = 4
"""Threads for background jobs. They mostly wait for other systems, so a few are enough."""
JOB_ID_CHARS = 255
"""The length of a `job_id` that a plugin chooses."""
JOB_BACKOFF_S = 3_600
"""The longest backoff between two attempts of a durable job."""
JOB_WAIT_S = 86_400
"""The longest timeout of a durable job, and the longest delay that its `retry_after_ms` can request."""
JOB_INTERRUPTIONS = 5
"""Consecutive attempts of a durable job that may be lost with their workers before it is parked."""
JOB_HUNG_THREADS = 64
"""Threads of one durable function that may outlast their timeout; further attempts fail at once."""
JOB_PROCESSES = 2
"""Jobs with `process=True` and no `queue` that a worker runs at once. Durable ones are counted separately."""
JOB_PROCESS_START_S = 60
"""How long a job's process may take to start and import its plugin, at its low CPU priority."""
JOB_PROCESS_IDLE_S = 60
"""How long a job's process waits for another job before it exits."""
MEMORY_RESERVE_SHARE = 8
"""The memory that a worker keeps in reserve is its limit divided by this."""
JOB_PROCESS_MEMORY_BYTES = 2 << 30
"""Memory limit of a job's process if `worker_memory_mb` sets none."""
CLIENT_MESSAGE_BYTES = 16 << 20
"""Largest message that our clients accept: far more than any reply."""
CLIENT_IN_FLIGHT = client_constants.CALLS_IN_FLIGHT
"""Calls in flight of a client library: well below MAX_CACHED_REPLIES, so that each can be repeated after a
reconnect."""
CLIENT_REPORT_PENDING_EVERY = client_constants.SAY_OPEN_EVERY_IDS
"""A client library reports its pending calls with every call whose id is a multiple of this. Between reports,
their replies are still among the last MAX_CACHED_REPLIES.
"""
CLIENT_EVENTS = client_constants.UNREAD_EVENTS
"""Events kept for a program that does not read them. If there are more, the oldest are reported as lost."""
CLIENT_ROOMS = client_constants.ROOMS
"""Rooms whose events a client library counts; events of further rooms are passed on uncounted."""
CLIENT_ROOM_HINT_S = 5.0
"""A client library logs a warning if the application has waited this long for a room that it is not in."""
CLIENT_UNCLAIMED_ROOM_S = 5.0
"""How long a client library keeps an ended room that the application has never had, for its `room` method."""
CLIENT_ROOM_WAIT_S = 600.0
"""The event stream of a room that was never joined ends after this long; its name is probably misspelt."""
CLIENT_CONNECTIONS = client_constants.CONNECTIONS_PER_CALL
"""Connections on which one call is attempted, so that a call that breaks every connection eventually fails.
"""
CLIENT_BUFFERED_EVENTS = 1_024
"""Room events that a client library buffers until its join is answered. Beyond this, the oldest are reported
as lost.
"""
CLIENT_RESUME_BYTES = 3_072
"""Rooms in one `session.resume`, as JSON: before login a gateway may accept only 4 KiB. For further rooms all
events since the join are sent again, and the client drops those it has."""
CLIENT_BACKOFF_S = Backoff(client_constants.FIRST_PAUSE_MS / 1000, client_constants.LONGEST_PAUSE_MS / 1000)
"""Backoff of a client library after all its gateways have failed. Jitter is applied, so that the clients of a
failed gateway do not all reconnect at once. Between two addresses it pauses only for the shortest delay, so
that those at which nothing listens do not multiply the wait while the only live gateway restarts.
"""
CLIENT_SILENCE_S = client_constants.SILENCE_MS / 1000
"""How long a gateway may be silent while a client library waits for it. This allows for TCP retransmissions.
"""
CLIENT_LIVE_SILENCE_S = client_constants.LIVE_SILENCE_MS / 1000
"""How long a gateway may be silent while the client is in a live room, even with no request in flight."""
CLIENT_KEEPALIVE_MS = 1_000
"""Silence after which a gateway sends a keepalive to a client library that is waiting for a reply."""
CLIENT_LOGIN_TIMEOUT_S = 10.0
"""Timeout for a gateway to accept a connection, and again to answer the login. A silent gateway is abandoned
sooner, unless all gateways were silent.
"""
CLIENT_OPEN_S = 5.0
"""Timeout of the first login, per address: if all others are silent, the last one is tried in time."""
CLIENT_LOGOUT_S = 2.0
"""How long a client waits for the reply to `logout` when it is closed. Without it the session expires by
itself."""
PAGE_BYTES = 64 << 20
"""Largest static file that is compressed or decoded on demand, because the result is kept in memory."""

RELAY_BYTES_FACTOR = 4
"""A connection that has received a datagram of a `Relay` may send this multiple of `bytes_per_s`.

A host uploads its whole match. The changing numbers of eight players at 144 frames per second nearly fill the
default limit by themselves, so no compression would be enough.
"""
