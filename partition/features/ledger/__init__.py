"""The ledger: what came from outside the game, and must therefore outlast a restore.

That is payments and refunds, erasures, and decisions about who may log in or do what. Each is one *entry*, a
system object in the partition of the object that it concerns. Backups contain entries like any other object.

| Module | Job |
|---|---|
| `entries` | The stored form |
| `ledger` | Finds, stores and expires a group's entries, and lists the failed ones as parked work |
| `recording`, `blanking` | Add entries; remove what they say about deleted objects and erased players |
| `merging` | During a restore, adds the entries of later data to those of the backup |
| `replay` | After a restore, has those entries applied in order, while players are kept out |
| `applying` | Applies one entry, for a replay or for an operator |

`partition.features.http.webhooks` records and applies webhooks.

Invariants:

* An entry becomes `applied` in the log entry of the last step of its effects.
* A payment's key is never deleted. Of the entries that one payment has had, all but one are `moved`.
* An entry is never applied a second time unless a restore has removed its effects.
"""
