"""A drill kills processes of a running cluster under load, and counts lost and duplicated operations.

`targets` selects the processes, `load` and `session` send requests, `judge` checks what the sessions have
seen, and `run` is the operation.
"""
