"""Enumerates pairs of operations on the swarm's simulated cluster; see docs/internals/testing.md.

`table` lists the operations, `enumeration` finds their cases, `run` executes one, and `oracles` judges it.
"""
