"""`cs-cluster bench`: puts load on a running cluster and measures it.

`command` reads the command line and finds the gateways. `run` starts the processes of `generator`, which are
the clients, and computes a `result` for each load. `report` and `chart` show the results.
"""
