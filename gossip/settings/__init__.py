"""Changing the cluster's settings while it runs.

`tracker` knows which settings are active, `rollout` decides when this node restarts with them, and `change`
builds and connects the two. `replay` tells the rollout which nodes are still catching up.
"""
