"""Long operations: what `status` shows of them, and how they finish without the command that started them.

There is no journal. A command only records its intent in state that the cluster replicates anyway, such as
the settings. Each operation is a function from that state to its current `Step`, so every node can describe
it, and any node can continue it, as a reconciliation loop does. Start with `step`, then `driver`.

Work that must run in one process, such as the restart of a machine, reports its own steps (`reported`).
"""
