"""Rooms: named channels with members from any partition, and a single order of events.

A *member* is a user, and each of its sessions in the room is a *viewer* (see `room`). All kinds of rooms work
the same way. A plain room is the built-in kind without an object (`PLAIN` in
`partition.declared.plugin_table`).

* `admission` decides who may enter, and `joins` asks the room's `on_join` and lets them in.
* `search` does matchmaking, and `seats` tracks free and reserved seats.
* `members` handles disconnects, leaves, and the start and end of a room. `attendance` lists members for
  plugins.
* `hooks` runs `on_leave` and the like, and `overdue_work` delays the end of a room for failed timers.
* `room_requests` executes members' requests, and `resumes` moves viewers to new connections.
* `effects` executes what handlers do to rooms, in the order written.
* `endings` keeps the last state and events of ended memberships, and `replays` sends what was missed.
* `watches` decides who may watch an ordinary object, as a spectator of a room that shows it.
* `downtime` measures an outage, and `outages` adds it to the `deadlines` of each room.
* `pauses` holds matches still during maintenance, and `drains` keeps new ones from starting.

`partition.features.sync` sends a room's state to its viewers. `partition.features.sessions.memberships` is
the session's side of a membership.
"""
