"""What a run needs to continue after a restore. A *life* is a cluster's time between two restores.

* `plans` adds lives to a plan, and `snapshots` makes the game data with which each begins.
* `facts` and `customers` remember what was acknowledged, through all lives. They never read the ledger.
* `visits` is the customers' client.

The actions and oracles are the features `backups`, `access` and `orders`.
"""
