"""The load generator behind `cs-cluster bench`.

A `job` describes a workload. `run` starts `generator` processes, which simulate the clients, and computes a
`result` from their reports. `report` and `chart` format the results.
"""
