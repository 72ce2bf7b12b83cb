"""Alerts: problems that an operator should act on.

`registry` declares them and tracks the active ones. `detection` finds those that follow from the cluster's
state, and `local` those that only this node can observe.
"""
