"""Changes of the nodes of a running cluster.

`changes` has the operations, `forecast` predicts how groups move, and `node_list` edits the settings and
cluster.toml.
"""
