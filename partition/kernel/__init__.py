"""The kernel of a partition group: it runs handlers and commits their outcomes. It imports no feature.

Start with `executor`, through which every handler runs. Work that cannot finish is kept in one of three
places:

* `loans`: until a lent object has returned.
* `postponed`: until something has changed that only another attempt reveals.
* `retries`: after a failure, until its backoff has passed or it is no longer parked. `backlog` limits its
  memory, and `circuit_breaker` its time. `call_order` queues its sender's later calls behind it.

`verdicts` decides whether failed work is kept, and `discarded` lists what can no longer run.

`outcomes` adds what a handler has done to the current `turn`. `calls` and `timers` are the stored work that
all features use, and `call_routing` and `outbox` carry operations between groups. `stops` tells expiries for
how long the group did not run.
"""
