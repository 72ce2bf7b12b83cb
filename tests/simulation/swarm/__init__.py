"""The swarm test: one game that uses all features, on the whole simulated cluster.

* `plans` turns a seed into a list of steps, `run` executes one, and `shrinking` shortens one that fails.
* `features/` has the actions and the oracles, and `game/` their handlers. `releases` lists its versions.
* `cluster/` adds what `tests.simulation.whole` lacks: supervisors, an operator, updates and a history.
* `restores/` lets a run continue in new clusters that start from its backups.
* `campaign` is `scripts/simulate --swarm`.
"""
