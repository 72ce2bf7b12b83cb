"""Runs worlds (`connserver.world`): zones, the entities in them, and what players see.

Start with `zone` and `homes`. Two rules carry the design:

1. Handovers and calls pass through an entity's *home*, the partition in its ID. Messages between two groups
   are ordered, so home has always seen a handover before a call that missed the entity returns to it.
2. A player is served by one zone at a time, which also shows the *ghosts*: its copies of the entities near
   the border in neighboring zones.

An entity's *body* is the object with its fields. At home it has the entity's ID. Elsewhere it has an ID in
its zone's partition, and home stores a `Locator`. Everything in a `Zone` is an index that is rebuilt from
bodies.

* `layout`, `records`: the names and bounds of zones, and the system objects.
* `homes`, `entity_calls`, `players`: exactly-once handovers, calls, and the sessions that control avatars.
* `controllers`: which session controls an avatar.
* `zone`, `zones`: the interest grid of one zone, and the zones of a group.
* `crossings`, `time_floor`: where routes enter areas, and the world time that a group has reached.
* `arrivals`: the zones that a new primary loads for `on_arrive`.
* `ghosts`, `messages`, `inputs`, `input_backlog`: the volatile paths.
* `ticks`, `handlers`: when timed work runs, and the handlers that it calls.
* `spawn_points`, `population`: where entities appear, and when.
* `instances`, `instance_expiry`, `instance_exports`: the owners, expiry, deletion and export of instances.
* `world_runs`, `entity_copies`: what worlds add to each handler, and how entities see each other.
* `terrain`: changed and generated tiles.
* `projectiles`: shots, and what they hit.
* `views`: what players see, and the frames that they receive.
"""
