"""Rooms: named places with members from any partition, and one order of events.

A *member* is a user; each of its sessions in the room is a *viewer* (`room`). All kinds of rooms work the
same way; a plain room is the built-in kind without an object (`PLAIN` in `partition.callbacks.plugin_table`).

* `joins` lets users in, by the room's rules and its `on_join`; `search` finds a room for a join, and `seats`
  knows which are free.
* `members` has what follows: who is lost, back and out, the start of a room and its end; `attendance` tells
  plugins who is there.
* `room_requests` carries out what members ask; `resumes` moves viewers to other connections.
* `downtime` lets deadlines wait while the group is not executed.
* `room_states` sends the fields that a room shares, `room_values` the latest volatile values.

`partition.group.sessions.memberships` is the other side of a membership, at the session.
"""
