"""The ledger: what came from outside the game, and must therefore outlast a restore.

That is payments and refunds, erasures, and decisions about who may log in or do what. Each is one *entry*, a
system object in the partition of the object that it concerns. Backups contain entries like any other object.

| Module | Job |
|---|---|
| `entries` | The stored form |
| `ledger` | Finds, stores and expires a group's entries, and lists the failed ones as parked work |
| `recording`, `blanking` | Add entries; remove what they say about deleted objects and erased players |
| `reviewing`, `steps` | See each step of a payment before it commits; store its deliveries and undos |
| `deliveries`, `comparing` | Find what a step changes, and whether that repeats its first run |
| `contents` | Tells a resent webhook from another one with the same key |
| `merging` | During a restore, adds the entries of later data to those of the backup |
| `replay` | After a restore, has those entries applied in order, while players are kept out |
| `closures` | After a restore, keeps a closed game closed |
| `applying` | Applies one entry, for a replay or for an operator |

`partition.features.http.webhooks` records and applies webhooks.

Invariants:

* An entry becomes `applied` in the log entry of the last step that it awaits.
* A replayed step commits only if it delivers what its first run did, or an operator accepts the difference.
* A payment's key is never deleted. Of the entries that one payment has had, all but one are `moved`.
* An entry is never applied a second time unless a restore has removed its effects.
* A restore that would reverse the undo of a payment lists that payment for an operator.
"""
