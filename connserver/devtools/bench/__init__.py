"""The load generator behind `cs-cluster bench`.

A `job` describes a workload. `run` starts `generator` processes, which simulate the clients, or
`script_generator` processes, which run a game's own bots. It computes a `result` from their reports. `report`
and `chart` format the results.
"""
