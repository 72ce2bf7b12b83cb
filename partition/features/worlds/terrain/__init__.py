"""The tiles of editable worlds.

A changed chunk is an ordinary object, a `StoredChunk`, in the partition of the zone that has its first tile.
Replication, backups, splits and the history therefore need nothing new. All else is a cache of those objects.

Handlers run optimistically on that cache. One that has changed a tile commits only if all chunks that it has
used are in its group and not lent. Otherwise it is rolled back, and runs again as a transaction that borrows
them.

* `terrain`, `terrains`: the map of one place as handlers see it, and all those of a group.
* `floors`: the same for a map with floors above each other.
* `draft`: the reads and changes of the running handler.
* `blockers`: entities that cover tiles.
* `obstacles`, `repairs`, `routes`: which routes a change affects, what becomes of each, and their geometry.
* `trails`: where entities have walked, for news of walls that arrives late.
* `replicas`: copies of other groups' chunks.
* `generation`, `generator_thread`: run the functions of generated maps.
* `stand_ins`: what players get while those run again.
* `keeping`: stores the generated chunks of lasting instances.
"""
