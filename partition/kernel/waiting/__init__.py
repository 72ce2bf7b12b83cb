"""Keeps the `work` that cannot finish now, in one of three places.

* `loans`: until a lent object has returned.
* `postponed`: until something has changed that only another attempt reveals.
* `retries`: after a failure, until its backoff has passed or it is no longer parked. `backlog` limits its
  memory, and `circuit_breaker` its time. `call_order` queues its sender's later calls behind it.

`timer_order` queues an object's timers and requests behind an earlier timer, and runs as postponed work.

`verdicts` decides whether failed work is kept, and `discarded` lists what can no longer run.
"""
