"""Fault injection tests: they break clusters of real processes under load, and check what clients received.

`trial` runs one test. `load` sends the requests of `workloads` over plain sockets and records all bytes in a
`transcript`, a fault from `catalogue` breaks the cluster (`nodes`, `database`), and `judge` checks
the transcript. `pauses` measures how long clients wait. The product's own client and codecs are not used, so
that they cannot mask their own bugs.
"""
