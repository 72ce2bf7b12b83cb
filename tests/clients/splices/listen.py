"""Applies the messages on standard input, and prints what a listener is told."""

import json
import sys

from connserver.client.shares import Shares

state = Shares()
state.on("log", lambda change: print(json.dumps([change.old, change.value])))
for line in sys.stdin:
    state._change(json.loads(line))
