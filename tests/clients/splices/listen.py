"""Applies the messages on standard input; see test_splices.py."""

import json
import sys
import tracemalloc

from connserver.client.shares import Shares

state, changes, allocated = Shares(), [], []
state.on("log", changes.append)
state.on("bags", changes.append)
for line in sys.stdin:
    message = json.loads(line)
    tracemalloc.start()
    state._change(message)
    allocated.append(tracemalloc.get_traced_memory()[1])
    tracemalloc.stop()
for change in changes:
    print(json.dumps([change.key, change.old, change.value]))
    if change.field == "log":
        change.value[0]["text"] = "modified"
        change.value.reverse()
print(json.dumps([state.shared, allocated[2] < 100 * len(state.shared["log"])]))
