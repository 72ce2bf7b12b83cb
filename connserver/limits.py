"""Limits on sizes, counts and times, each with its reason.

`Limits` contains those that `[limits]` of cluster.toml can change. The constants below it are part of the
protocol or of the design. What only one module needs, such as the size of its batches or the delay of its
retries, is usually a constant of that module.
"""

from __future__ import annotations

from dataclasses import dataclass

from connserver.util.backoff import Backoff


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Limits for clients of a gateway. Sizes in bytes, times in milliseconds.

    `worker_memory_mb`: data of one worker process, in MiB; 0 for no limit.
    `logins_per_minute`, `new_users_per_hour`: per client address; 0 for no limit. The whole amount may come
    at once, which is enough for all `connections_per_address` after a restart.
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
    worker_memory_mb: int = 0
    logins_per_minute: int = 1_200
    new_users_per_hour: int = 1_200


LOGIN_LIMIT = "logins_per_minute"
NEW_USER_LIMIT = "new_users_per_hour"
"""The `code` of the error `rate_limited` from the limits with these names."""

# --- protocol 1 ---------------------------------------------------------------------------------
PROTOCOL_VERSION = 1
"""The version in `hello`; a client that sends none means 1."""
LARGEST_INTEGER = 2**53 - 1
"""The largest integer that every encoding and client language represents exactly."""
NAME_CHARS = 64
"""Length of the name of a field or method."""
KEY_CHARS = 256
"""Length of a key in a map inside a message or object, and of the key of a volatile value: every name of a
user or room can be one."""
DETECTION_SKIP_BYTES = 16
"""Bytes of a byte order mark and blanks that are skipped before the encoding is detected."""
KEPT_REPLIES = 128
"""Replies kept per session for exactly-once: as many requests of a client may be unanswered."""
USER_NAME_CHARS = 255
"""Length of a user name: as much as OpenID Connect allows for `sub`."""

ROOM_NAME_CHARS = 128
"""Length of the name of a room."""
ROOM_NAME_BYTES = 4 * ROOM_NAME_CHARS
"""The same in UTF-8."""
ROOM_NAMES_BYTES = 65_536
"""Names of all rooms of one session, in UTF-8: they are written again whenever the session changes."""
ROOM_HISTORY = 256
"""Events that a room keeps for `history` and for resumed sessions."""
ROOM_WHO_PAGE = 256
"""Members in one page of room.who."""
ROOM_WHO_BYTES = 49_152
"""Size of their names in UTF-8, so that the message is within a client's default limit."""
ROOM_VALUES_PER_MEMBER = 64
"""Volatile values of one member in a room; a further one replaces the oldest."""
ROOM_OWN_VALUES = 16_384
"""Volatile values that belong to a room itself, set by plugins; a further one replaces the oldest."""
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
MATCHES_PER_USER = 16
"""Rooms of one kind with a member limit and a tick handler that a user may be in: each one costs CPU time."""
GUEST_ROLE = "guest"
"""Role of users without a name of their own. Their object is removed with their last session."""
BOT_ROLE = "bot"
"""Role of sessions that plugins create. Other bots do not receive their messages in rooms."""
SESSION_ROLES = 32
"""Roles in one login; they are stored with the session."""
CLAIMS_BYTES = 4 << 10
"""What a login says about its user besides roles; it is stored with the session."""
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
STREAM_RETAINED_MESSAGES = 8_192
"""Unacknowledged messages of a stream; if there are more, the stream is opened anew."""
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
"""Rows in one answer to an administrator; longer lists are sent in pages."""

# --- gossip -------------------------------------------------------------------------------------
GOSSIP_HEARTBEAT_MS = 200
"""Interval of a node's heartbeats, for membership and routes. The logs have their own."""
GOSSIP_SUSPECT_MS = 600
"""Silence after which a node is suspected: one heartbeat may be lost or late."""
GOSSIP_DEAD_MS = 1_500
"""Silence after which a node counts as dead: well within the two seconds that an operator may wait."""
GOSSIP_URGENT_MS = 20
"""A change is published at once, unless a heartbeat was sent within this time; then with the next one."""
GOSSIP_RECORD_MS = 1_000
"""Shortest interval between versions of a node's record that differ only in numbers."""
GOSSIP_ASK_MS = 500
"""Time after which a missing record or introduction is requested again."""
GOSSIP_RECONNECT_MS = 3_000
"""Interval at which a silent peer gets new sockets: after a broken link a SUB may wait for ever."""
GOSSIP_MESSAGE_BYTES = 4 << 20
"""Largest message between gossip processes. The record of a large node has a tenth of it."""
RECORD_ROWS = 2_048
"""Rows of one kind in a node's record: twice the workers of the largest possible cluster."""
FAILURE_CHARS = 1_000
"""Length of the reason that a gossip process gives in its last heartbeat."""
RECORD_TEXT_CHARS = 2_000
"""Length of any text in a node's record; reasons and endpoints are much shorter."""
INCARNATION_LIMIT = 1 << 40
"""Incarnations are smaller than this, which allows one per second for 30,000 years."""
ROLE_MS = 500
"""Interval of Role messages to an attached worker. An idle worker does its regular work when one arrives."""
REPORTER_SILENT_MS = 5_000
"""Gateways report every second and supervisors every two; after this silence they count as stopped."""
GATEWAYS_PER_NODE = 256
"""Gateways whose reports a node keeps."""
WORKER_RECORD_BYTES = 16_384
"""Packed size of a worker's record, so that those of 64 workers fit into one message. A larger one loses the
rows that only people read."""
ADMIN_PENDING = 256
"""Unanswered requests of administrators to workers, in total."""
ADMIN_FORWARD_MS = 5_000
"""How long a worker may take to answer an administrator."""
ADMIN_PLUGIN_MS = 30_000
"""The same for changes of plugins, which are first loaded in a separate process."""

# --- the archive --------------------------------------------------------------------------------
ARCHIVE_DIRTY_BYTES = 256 << 20
"""Images that a worker keeps while PostgreSQL is down. If there are more, they are dropped, and the whole
group is written when PostgreSQL is back."""
ARCHIVE_ROW_BYTES = 200
"""Memory for a kept image besides its data."""
ARCHIVE_STATEMENT_ROWS = 1_000
"""Rows in one statement. More are not faster, and cost memory in PostgreSQL."""
ARCHIVE_STATEMENT_BYTES = 2 << 20
"""Data in one statement, for groups with large objects: the driver has several copies of it. At least one row
is written."""
ARCHIVE_RETRY_MS = Backoff(100, 5_000)
"""First and longest pause before PostgreSQL is tried again; doubled in between."""
ARCHIVE_LAGGING_MS = 2_000
"""The archive counts as lagging if the oldest operation that it lacks is older than this."""

# --- plugins ------------------------------------------------------------------------------------
OBJECT_BYTES = 1 << 20
"""Packed size of one object: it is checked and packed completely at every change."""
MAX_REWIND_S = 2.0
"""Largest `rewind_s` of a fast field, and largest age of `ctx.render_time`."""
SNAPSHOT_BYTES = 8 << 20
"""Packed size of an object's transient and fast fields. Larger ones are reported, and reset by a failover."""
SNAPSHOT_ENTRY_BYTES = 16 << 20
"""Size up to which snapshots can fill a log entry. One partition's snapshots are always in the same entry."""
OUTGOING_LEVELS = 31
"""Nesting within one value of a result or event, so that the whole message is within a client's default
limit."""
OUTGOING_VALUES = 65_536
"""Values in all lists and maps of one result, event or call."""
REPLAY_BYTES = 2 << 20
"""Events that a resumed session gets again, per room and for the session itself. Older ones are reported as
missing."""
OUTGOING_BYTES = 4 << 20
"""Characters and bytes in one result, event or call: replies and histories of rooms are stored."""
CALLBACK_BYTES = 16 << 20
"""Packed size of all objects that one callback may change: they are in one log entry."""
CALLBACK_SENDS_BYTES = 8 << 20
"""Packed size of everything that one callback sends, if it is more than one message: it is in the same log
entry, and messages to users are in it twice."""
CALLBACK_EFFECTS = 4_096
"""Messages, calls, timers and background jobs that one callback may create."""
METHOD_BURST_S = 0.25
"""So many seconds' worth of a method's `rate_hz` may be called at once, because networks deliver in
bursts."""
BUCKETS_KEPT = 65_536
"""Rates of one kind kept in a process before those that are not limited any more are removed."""
WELCOME_BYTES_PER_S = 1 << 20
"""What the clients of one user get on average by joining rooms and resuming sessions: the whole state of a
large game each second."""
WELCOME_BURST_BYTES = 8 << 20
"""So much of it at once, such as the histories of 50 rooms, twice. Then joins wait."""
WELCOME_MOST_BYTES = 32 << 20
"""So much of it from the rooms of one group, which do not know whether the joins had to wait. Then they are
refused."""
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
NATIVE_TYPE_LEVELS = 8
"""Nesting such as "list of" in the type of a field or argument."""
COMPILER_S = 600
"""How long a compiler may take for one plugin."""
COMPILER_OUTPUT_CHARS = 32_768
"""Length of the compiler output that is shown; the first error is at its beginning."""
PLUGIN_FILES = 512
"""Files of one plugin: code and small tables. Assets must be served by other means."""
PLUGIN_BYTES = 32 << 20
"""Size of all unpacked files of one plugin: enough for a shared library with its symbols."""
PLUGIN_PACKED_BYTES = 3 << 20
"""Compressed code of one plugin version: it is sent in one message between gossip processes."""
PLUGIN_PART_BYTES = 768 << 10
"""Code in one object of the group's state; less than OBJECT_BYTES."""
PLUGIN_CODE_SLOTS = 4_096
"""Objects in which a group stores the code of its plugins: enough for 1,000 versions of the largest size."""
PLUGIN_CHECK_S = 12.0
"""How long a plugin may take to load in a separate process before it is attached."""
PLUGIN_CHECK_MEMORY_BYTES = 2 << 30
"""Memory of that process, so that a plugin cannot take it from the group while it is loaded."""
PLUGIN_SAMPLE_OBJECTS = 64
"""Stored objects of each kind and schema that a new version must be able to read before it is attached."""
PLUGIN_SAMPLE_BYTES = 8 << 20
"""Size of all those objects together."""
PLUGIN_RETRY_S = 2.0
"""Interval at which a worker tries again to load plugins that could not be loaded."""
PLUGIN_LAST_RESORT_S = 10.0
"""If a group has had no primary for this long, its workers try the present contents of the plugins'
folders."""
LOG_FILE_BYTES = 16 << 20
"""Size at which a process's log is rotated; one old file is kept."""
BACKGROUND_JOBS = 1_024
"""Background jobs waiting in one worker; further ones are refused as overloaded."""
BACKGROUND_QUEUE_JOBS = 64
"""Jobs waiting in one named background queue of a worker: about two seconds of password hashing."""
BACKGROUND_THREADS = 4
"""Threads for background jobs. They mostly wait for other systems, so a few are enough."""
CLIENT_MESSAGE_BYTES = 16 << 20
"""Largest message that our clients accept: far more than any reply."""
CLIENT_IN_FLIGHT = 64
"""Calls in flight of a client library: well below KEPT_REPLIES, so that each can be repeated after a
reconnect."""
CLIENT_SAY_OPEN_IDS = 32
"""With each call whose id is a multiple of this, a client library says which calls are open. Until then their
replies are among the last KEPT_REPLIES."""
CLIENT_EVENTS = 1_024
"""Events kept for a program that does not read them. If there are more, the oldest are reported as lost."""
CLIENT_ROOMS = 1_024
"""Rooms whose events a client library counts; events of further rooms are passed on uncounted."""
CLIENT_ROOM_HINT_S = 5.0
"""A client library logs a warning if its program has asked for a room so long ago and is not in it."""
CLIENT_ROOM_WAIT_S = 600.0
"""The events of such a room end then: nobody waits for a plugin that long, but for a room with a typo."""
CLIENT_CONNECTIONS = 32
"""Connections on which one call is sent: a call that breaks every connection must not do so for ever."""
CLIENT_HELD = 1_024
"""Events of a room that a client library keeps until its join is answered. If there are more, the oldest are
reported as lost."""
CLIENT_RESUME_BYTES = 3_072
"""Rooms in one `session.resume`, as JSON: before login a gateway may accept only 4 KiB. For further rooms all
events since the join are sent again, and the client drops those it has."""
CLIENT_BACKOFF_S = Backoff(0.05, 5.0)
"""First and longest pause before a client library tries the next gateway; doubled in between. A random part
of it is used, so that the clients of a failed gateway do not reconnect all at once."""
CLIENT_SILENCE_S = 4.5
"""How long a gateway may be silent while a client library waits for it: long enough for packets that are lost
and sent again."""
CLIENT_LIVE_SILENCE_S = 3.0
"""The same while the client is in a live room, where it also listens if it waits for nothing."""
CLIENT_WAITING_MS = 1_000
"""After so much silence a gateway shows a client library that waits for a reply that it is alive."""
CLIENT_ENTER_S = 10.0
"""How long a gateway may take to accept a connection, and then to answer the login, if it is not silent
meanwhile or if all gateways were."""
CLIENT_OPEN_S = 5.0
"""Timeout of the first login, per address: if all others are silent, the last one is tried in time."""
CLIENT_LOGOUT_S = 2.0
"""How long a client waits for the reply to `logout` when it is closed. Without it the session expires by
itself."""
PAGE_BYTES = 64 << 20
"""Largest static file that is compressed or decoded on demand, because the result is kept in memory."""
